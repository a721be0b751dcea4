//! The accounts of the shared port: a directory with one file for each, as Kubernetes mounts a Secret.
//!
//! Only hashes of the tokens stay in memory. An account whose file is gone, unreadable or invalid cannot log in.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::config_file;
use daemon::reload::{self, Source};
use http::HeaderValue;

use super::logins;

/// Nobody can guess such a token, so logins need neither a slow hash nor a rate limit.
const TOKEN_CHARACTERS_MIN: usize = 32;
/// All files are read at each check.
const FILES_MAX: usize = 1000;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Accounts {
    /// These hashes are compared in constant time.
    tokens: BTreeMap<String, blake3::Hash>,
    pub problems: Vec<String>,
}

pub(crate) struct AccountFiles(pub PathBuf);

impl Accounts {
    /// Returns the account whose login is in an `Authorization` header.
    pub(crate) fn of(&self, authorization: &HeaderValue) -> Option<String> {
        let login = logins::parse(authorization)?;
        let hash = blake3::hash(login.password.as_bytes());
        let (account, token) = self.tokens.get_key_value(&login.username)?;
        (*token == hash).then(|| account.clone())
    }

    fn add_files(&mut self, directory: &Path) -> Result<(), String> {
        let mut files = fs::read_dir(directory).map_err(|error| error.to_string())?.flatten();
        for file in files.by_ref().take(FILES_MAX) {
            let name = file.file_name().to_string_lossy().into_owned();
            // Kubernetes and editors leave such files.
            if name.starts_with(['.', '#']) || name.ends_with('~') {
                continue;
            }
            match read_token(&file.path()) {
                Ok(token) => self.tokens.extend([(name, token)]),
                // The name is cut, since somebody may have swapped it with the token.
                Err(why) => self.problems.push(format!("account {name:.20} cannot log in: {why}")),
            }
        }
        match files.next() {
            Some(_) => Err(format!("only {FILES_MAX} of its files are read")),
            None if self.tokens.is_empty() => Err("there is no account".to_owned()),
            None => Ok(()),
        }
    }
}

fn read_token(file: &Path) -> Result<blake3::Hash, String> {
    let bytes = reload::read(file).map_err(|error| error.to_string())?;
    let text = config_file::decode(&bytes).unwrap_or_default();
    let token = text.trim_start_matches('\u{feff}').trim();
    if token.len() < TOKEN_CHARACTERS_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!(
            "its token must be one word of at least {TOKEN_CHARACTERS_MIN} characters, as from openssl rand -hex 24"
        ));
    }
    Ok(blake3::hash(token.as_bytes()))
}

impl Source for AccountFiles {
    const NAME: &'static str = "accounts";
    const PERIOD: Duration = Duration::from_secs(2);

    type Content = Accounts;
    type Value = Accounts;
    /// An error would keep revoked accounts in use.
    type Error = Infallible;

    fn read(&self) -> Result<Accounts, Infallible> {
        let mut accounts = Accounts::default();
        if let Err(why) = accounts.add_files(&self.0) {
            accounts.problems.push(format!("{}: {why}", self.0.display()));
        }
        Ok(accounts)
    }

    fn parse(&self, accounts: &Accounts, _: Option<&Accounts>) -> Result<Accounts, Infallible> {
        for problem in &accounts.problems {
            tracing::warn!(problem, "invalid accounts");
        }
        tracing::info!(accounts = ?accounts.tokens.keys(), "accounts of the shared port");
        Ok(accounts.clone())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn tokens_are_read_as_people_save_them() {
        let (directory, token) = (tempfile::tempdir().unwrap(), "t".repeat(32));
        let with_mark = format!("\u{feff}{token}\r\n");
        let files = [
            ("plain", token.clone().into_bytes(), true),
            ("notepad", with_mark.clone().into_bytes(), true),
            (
                "powershell",
                with_mark.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                true,
            ),
            ("plain~", token.clone().into_bytes(), false),
            ("two", format!("{token}\n{token}").into_bytes(), false),
            (&token, b"swapped".to_vec(), false),
        ];
        for (name, bytes, _) in &files {
            fs::write(directory.path().join(name), bytes).unwrap();
        }
        let accounts = AccountFiles(directory.path().to_owned()).read().unwrap();
        for (name, _, works) in files {
            let header = format!("Basic {}", STANDARD.encode(format!("{name}:{token}")));
            assert_eq!(accounts.of(&header.parse().unwrap()).is_some(), works, "{name}");
        }
        assert_eq!(accounts.problems.len(), 2);
        assert!(!accounts.problems.concat().contains(&token));
    }
}
