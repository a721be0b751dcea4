//! Starts nginx as a file server, and as a proxy with TLS to a second file server.

use anyhow::Result;

use super::{Contender, Contenders, Role};
use crate::certificate::Certificate;
use crate::nginx::{self, KEEP_ALIVE};
use crate::server::Address;

/// kuik's cipher, and large buffers. With its default buffers, the pair takes a third more CPU time.
const TLS_SERVER: &str = "ssl_protocols TLSv1.3; ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; \
    ssl_buffer_size 256k; output_buffers 2 256k;";
const TLS_PROXY: &str = "proxy_ssl_protocols TLSv1.3; proxy_http_version 1.1; proxy_set_header Connection ''; \
    proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k; proxy_busy_buffers_size 512k;";

impl Contenders {
    pub(super) fn start_nginx(&mut self, certificate: &Certificate) -> Result<()> {
        let files = format!("root {:?}; default_type application/octet-stream;", self.files());
        let [plain, tls, proxy] = [false, true, false].map(Address::free);
        let pid = self.run_nginx(plain, &format!("server {{ listen {}; {files} }}", plain.authority()))?;
        self.all.push(Contender::new("nginx", Role::Limit, &plain.url(), pid)?);

        let (Certificate { cert, key, .. }, behind) = (certificate, tls.authority());
        let keys = format!("ssl_certificate {cert:?}; ssl_certificate_key {key:?};");
        let server = self.run_nginx(
            tls,
            &format!("server {{ listen {behind} ssl; {keys} {TLS_SERVER} {files} }}"),
        )?;
        let sections = format!(
            "upstream files {{ server {behind}; keepalive 64; {KEEP_ALIVE} }}\n\
             server {{ listen {}; location / {{ proxy_pass https://files; {TLS_PROXY} }} }}",
            proxy.authority()
        );
        let pid = self.run_nginx(proxy, &sections)?;
        self.all.push(Contender {
            behind: vec![server],
            ..Contender::new("nginx pair, TLS", Role::LimitTls, &proxy.url(), pid)?
        });
        Ok(())
    }

    /// Starts nginx with these sections in its section `http`, and returns its process id.
    fn run_nginx(&mut self, address: Address, sections: &str) -> Result<u32> {
        let process = nginx::start(address, sections, self.directory.path())?;
        let pid = process.pid();
        self.processes.push(process);
        Ok(pid)
    }
}
