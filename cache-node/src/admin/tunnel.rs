//! Joins standard input and output to the gRPC port of this node, with the node's certificate.

use std::error::Error;
use std::io;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split, stdin};
use tokio::net::TcpStream;
use tower::Service;

use crate::config::Config;
use crate::node::tls::NodeTls;

const BUFFER_BYTES: usize = 256 << 10;

/// Runs until either side closes.
pub(super) async fn run(config: &Config) -> Result<(), Box<dyn Error + Send + Sync>> {
    let address = config.own_address().grpc_address();
    if let Some(files) = config.tls.clone() {
        let mut connector = NodeTls::load(files)?.into_grpc_connector();
        join(TokioIo::new(
            connector.call(format!("https://{address}").parse()?).await?,
        ))
        .await?;
    } else {
        let connection = TcpStream::connect(address).await?;
        connection.set_nodelay(true)?;
        join(connection).await?;
    }
    Ok(())
}

async fn join(connection: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (from_node, to_node) = split(connection);
    // The standard library's own output would search the bytes for the ends of lines.
    let output = tokio::fs::File::from_std(rustix::io::dup(io::stdout())?.into());
    tokio::select! {
        ended = forward(stdin(), to_node) => ended,
        ended = forward(from_node, output) => ended,
    }
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let n_bytes @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..n_bytes]).await?;
        to.flush().await?;
    }
    Ok(())
}
