//! The shared port of `kuik up`. All its cache nodes listen on it, and the kernel spreads the connections.

use daemon::listener;
use daemon::reload::Reloader;
use daemon::runtime::one_line;
use daemon::tls::serving::CertificateFiles;
use proto::share::ShareSettings;

/// Finds what the cache nodes would only log, and another cluster on the port, which they would not notice.
pub(crate) fn check(share: &ShareSettings) -> Result<(), String> {
    listener::open(share.listen).map_err(|error| format!("cannot listen on {}: {error}", share.listen))?;
    if let Some((cert, key)) = share.cert.clone().zip(share.key.clone()) {
        Reloader::new(CertificateFiles { cert, key })
            .reload()
            .map_err(|error| one_line(&error))?;
    }
    if let Some(path) = &share.accounts_dir {
        path.read_dir().map_err(|error| {
            format!(
                "{} must be a directory with a file for each account: {error}",
                path.display()
            )
        })?;
    }
    Ok(())
}

/// Says what the port opens, and to whom.
pub(crate) fn notice(share: &ShareSettings) -> String {
    let scheme = if share.plain_http { "http" } else { "https" };
    let clients = if share.anonymous {
        "everybody who reaches it"
    } else {
        "its accounts"
    };
    format!(
        "{scheme}://{} shares all that this cache can read from {} with {clients}",
        share.listen,
        share.registries.join(", ")
    )
}
