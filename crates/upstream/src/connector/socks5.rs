//! Opens a tunnel through a SOCKS5 proxy. Source: RFC 1928, and RFC 1929 for the login.
//!
//! As in Go's `net/http`, the proxy resolves names, and may choose not to ask for the login in its URL. Neither
//! hyper-util nor tokio-socks supports that choice, or an empty password.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::address::origin::Origin;
use crate::config::Login;

const VERSION: u8 = 5;
const LOGIN_VERSION: u8 = 1;
const CONNECT: u8 = 1;

// Authentication methods.
const NO_LOGIN: u8 = 0;
const PASSWORD: u8 = 2;

// Address types.
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;

/// Requests a tunnel to `to` from the proxy at the other end of `stream`. Reads no data of the tunnel itself.
pub(super) async fn open<S>(stream: &mut S, to: &Origin, login: Option<&Login>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let methods: &[u8] = match login {
        Some(_) => &[VERSION, 2, NO_LOGIN, PASSWORD],
        None => &[VERSION, 1, NO_LOGIN],
    };
    stream.write_all(methods).await?;
    stream.flush().await?;
    match (read(stream).await?, login) {
        ([VERSION, NO_LOGIN], _) => {}
        ([VERSION, PASSWORD], Some(login)) => log_in(stream, login).await?,
        ([VERSION, _], _) => return Err(io::Error::other("the proxy requires other credentials")),
        _ => return Err(io::Error::other("the server is not a SOCKS5 proxy")),
    }
    stream.write_all(&request(to)?).await?;
    stream.flush().await?;
    let [version, reply, _reserved, kind] = read(stream).await?;
    if version != VERSION || reply != 0 {
        return Err(reply_error(reply));
    }
    // Skips the address from which the proxy connects.
    let length = match kind {
        IPV4 => 4,
        IPV6 => 16,
        NAME => usize::from(stream.read_u8().await?),
        _ => return Err(io::Error::other("the proxy's response is invalid")),
    };
    stream.read_exact(&mut vec![0; length + 2]).await.map(drop)
}

async fn log_in<S>(stream: &mut S, Login { user, password }: &Login) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut message = vec![LOGIN_VERSION];
    for part in [user, password] {
        message.push(length(part)?);
        message.extend_from_slice(part);
    }
    stream.write_all(&message).await?;
    stream.flush().await?;
    match read(stream).await? {
        [_, 0] => Ok(()),
        _ => Err(io::Error::other("the proxy rejected user and password")),
    }
}

fn request(to: &Origin) -> io::Result<Vec<u8>> {
    let mut request = vec![VERSION, CONNECT, 0];
    match to.host().parse() {
        Ok(IpAddr::V4(address)) => {
            request.push(IPV4);
            request.extend_from_slice(&address.octets());
        }
        Ok(IpAddr::V6(address)) => {
            request.push(IPV6);
            request.extend_from_slice(&address.octets());
        }
        Err(_) => {
            request.extend_from_slice(&[NAME, length(to.host().as_bytes())?]);
            request.extend_from_slice(to.host().as_bytes());
        }
    }
    request.extend_from_slice(&to.port().to_be_bytes());
    Ok(request)
}

fn length(part: &[u8]) -> io::Result<u8> {
    u8::try_from(part.len()).map_err(|_| io::Error::other("SOCKS5 allows at most 255 bytes for a name or password"))
}

async fn read<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

fn reply_error(reply: u8) -> io::Error {
    io::Error::other(match reply {
        2 => "the proxy's rules forbid the connection",
        3 => "the proxy has no route to the network",
        4 => "the proxy cannot reach the host",
        5 => "connection refused",
        6 => "the proxy's connection timed out",
        _ => "the proxy failed",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: &str, password: &str) -> Login {
        Login {
            user: user.into(),
            password: password.into(),
        }
    }

    /// Opens a tunnel through a proxy that sends `answers`. Returns the result and the bytes that the proxy received.
    /// One byte follows the answers, which belongs to the tunnel.
    async fn open_through(uri: &str, login: Option<Login>, answers: &[u8]) -> (io::Result<()>, Vec<u8>) {
        let (mut ours, mut proxy) = tokio::io::duplex(2048);
        proxy.write_all(answers).await.unwrap();
        proxy.write_all(b"!").await.unwrap();
        let to = Origin::of(&uri.parse().unwrap()).unwrap();
        let opened = open(&mut ours, &to, login.as_ref()).await;
        if opened.is_ok() {
            assert_eq!(ours.read_u8().await.unwrap(), b'!');
        }
        drop(ours);
        let mut request = Vec::new();
        proxy.read_to_end(&mut request).await.unwrap();
        (opened, request)
    }

    const FROM_IPV4: &[u8] = &[5, 0, 0, 1, 10, 0, 0, 1, 4, 56];

    #[tokio::test]
    async fn the_proxy_receives_names_and_addresses() {
        let from_name = [&[5, 0, 0, 3, 5][..], b"proxy", &[4, 56]].concat();
        let from_ipv6 = [&[5, 0, 0, 4][..], &[9; 18]].concat();
        let table = [
            (
                "https://reg.test/",
                [&[3, 8][..], b"reg.test", &[1, 187]].concat(),
                FROM_IPV4,
            ),
            ("http://10.0.0.9:5000/", vec![1, 10, 0, 0, 9, 19, 136], &from_name[..]),
            (
                "http://[::9]/",
                [&[4][..], &[0; 15], &[9, 0, 80]].concat(),
                &from_ipv6[..],
            ),
        ];
        for (uri, to, answer) in table {
            let (opened, request) = open_through(uri, None, &[&[5, 0][..], answer].concat()).await;
            opened.unwrap();
            assert_eq!(request, [&[5, 1, 0, 5, 1, 0][..], &to].concat(), "{uri}");
        }
    }

    #[tokio::test]
    async fn the_login_is_sent_only_to_proxies_that_require_it() {
        for (password, sent) in [("pw", &b"\x01\x04user\x02pw"[..]), ("", b"\x01\x04user\x00")] {
            let answers = [&[5, 2, 1, 0][..], FROM_IPV4].concat();
            let (opened, request) = open_through("http://10.0.0.9/", Some(login("user", password)), &answers).await;
            opened.unwrap();
            assert!(request.starts_with(&[&[5, 2, 0, 2][..], sent].concat()), "{request:?}");
        }
        let (opened, request) = open_through(
            "http://10.0.0.9/",
            Some(login("u", "p")),
            &[&[5, 0][..], FROM_IPV4].concat(),
        )
        .await;
        opened.unwrap();
        assert_eq!(request, [5, 2, 0, 2, 5, 1, 0, 1, 10, 0, 0, 9, 0, 80]);
    }

    #[tokio::test]
    async fn errors_of_the_proxy_are_explained() {
        let user = || Some(login("u", "p"));
        let table = [
            (None, &[5, 255][..], "other credentials"),
            (None, &[5, 2], "other credentials"),
            (user(), &[5, 2, 1, 1], "rejected user"),
            (None, b"HTTP/1.1", "not a SOCKS5 proxy"),
            (None, &[5, 0, 5, 2, 0, 1], "rules forbid"),
            (None, &[5, 0, 5, 5, 0, 1], "connection refused"),
            (None, &[5, 0, 5, 0, 0, 7], "response is invalid"),
        ];
        for (login, answers, expected) in table {
            let (opened, _) = open_through("https://reg.test/", login, answers).await;
            let error = opened.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let long = format!("https://{}.test/", "a.".repeat(150));
        let (opened, _) = open_through(&long, None, &[5, 0]).await;
        assert!(opened.unwrap_err().to_string().contains("255"));
    }
}
