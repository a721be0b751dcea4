use super::*;

/// `NO_PROXY`, the URLs that Go 1.26 then requests directly, and those that it requests through a proxy.
const AS_IN_GO: &str = r"
corp.example | https://corp.example/ https://a.corp.example/ https://b.a.corp.example/ https://CORP.example/ https://corp.example:5000/ | https://notcorp.example/ https://corp.example.org/
CORP.Example | https://corp.example/ |
 corp.example ,\tquay.io  | https://corp.example/ https://quay.io/ | https://ghcr.io/
corp.example quay.io |  | https://corp.example/ https://quay.io/ https://ghcr.io/
corp.example;quay.io |  | https://corp.example/ https://quay.io/
.corp.example | https://a.corp.example/ | https://corp.example/
*.corp.example | https://a.corp.example/ | https://corp.example/
*corp.example |  | https://corp.example/ https://a.corp.example/ https://mycorp.example/
a.*.example |  | https://a.corp.example/
corp.example. |  | https://corp.example/
example | https://corp.example/ https://example/ |
reg.example:5000 | https://reg.example:5000/ https://a.reg.example:5000/ | https://reg.example/
reg.example:443 | https://reg.example/ | http://reg.example/
reg.example:80 | http://reg.example/ | https://reg.example/
reg.example:0443 |  | https://reg.example/
reg.example: | https://reg.example/ https://reg.example:5000/ |
reg.example:https |  | https://reg.example/
.reg.example:5000 | https://a.reg.example:5000/ | https://reg.example:5000/ https://a.reg.example/
[reg.example]:5000 | https://reg.example:5000/ |
https://reg.example |  | https://reg.example/
reg.example/team |  | https://reg.example/
* | https://reg.example/ http://10.1.2.3/ |
quay.io,* | https://reg.example/ |
*:443 |  | https://reg.example/
10.0.0.0/8 | http://10.1.2.3/ http://[::ffff:10.1.2.3]/ | http://11.1.2.3/ https://10.example/
10.1.2.3/8 | http://10.9.9.9/ |
10.0.0.0/33 |  | http://10.0.0.0/
10.0.0.0/+8 |  | http://10.0.0.0/
10.0.0.0/08 | http://10.1.0.0/ |
0.0.0.0/0 | http://10.1.2.3/ | http://[2001:db8::1]/ https://quay.io/
::/0 | http://[2001:db8::1]/ | http://10.1.2.3/
::ffff:10.0.0.0/104 | http://10.1.2.3/ | http://11.1.2.3/
2001:db8::/32 | http://[2001:db8:1::5]/ | http://[2001:db9::5]/
[2001:db8::]/32 |  | http://[2001:db8:1::5]/
10.0. |  | http://10.0.1.2/
10.0.* |  | http://10.0.1.2/
.1.2 |  | http://10.0.1.2/
192.168.1.7 | http://192.168.1.7/ http://192.168.1.7:5000/ http://[::ffff:192.168.1.7]/ | http://192.168.1.8/
192.168.1.9:5000 | http://192.168.1.9:5000/ | http://192.168.1.9/
192.168.001.007 |  | http://192.168.1.7/
fd00::2 | http://[fd00::2]/ http://[fd00::2]:5000/ http://[FD00:0::2]/ |
[fd00::1] |  | http://[fd00::1]/
[2001:db8::1]:5000 | http://[2001:db8::1]:5000/ | http://[2001:db8::1]/
:80 |  | http://quay.io/
. |  | https://quay.io/
,, |  | https://quay.io/
 | http://localhost:5000/ http://127.0.0.1/ http://127.8.9.1/ http://[::1]/ http://[::ffff:127.0.0.1]/ | https://a.localhost/ https://localhost.example/ http://0.0.0.0/
";

#[test]
fn no_proxy_matches_the_same_urls_as_in_go() {
    for row in AS_IN_GO.trim_matches('\n').lines() {
        let mut columns = row.split('|');
        let mut next = || columns.next().unwrap();
        let written = next().strip_suffix(' ').unwrap().replace("\\t", "\t");
        let no_proxy = NoProxy::parse(&written);
        for (urls, expected) in [(next(), true), (next(), false)] {
            for url in urls.split_whitespace() {
                let origin = Origin::of(&url.parse().unwrap()).unwrap();
                assert_eq!(no_proxy.covers(&origin), expected, "{written:?}: {url}");
            }
        }
    }
}
