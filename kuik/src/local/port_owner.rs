//! Finds the process that listens on a TCP port, if this user may see it. Error messages name it.
//!
//! Printing an `ss` command for the user would not be enough, because this search also finds orphaned processes.

use std::fmt;
use std::fs;
use std::path::Path;

/// The state of a listening socket in `/proc/net/tcp`.
const STATE_LISTEN: &str = "0A";
/// Names of the children of `kuik up`. Linux stores the first 15 bytes, which is enough for them.
const CHILD_NAMES: [&str; 2] = ["kuik-cache-node", "kuik-proxy"];
const PARENT_NAME: &str = "kuik";

/// The process that listens on a port. Prints as ` by nginx (process 42)`, or as an empty string if it is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortOwner(Option<(String, u32)>);

impl PortOwner {
    /// Looks up the owner of `port`. Sockets of other users are not visible without privileges.
    pub(crate) fn of(port: u16) -> Self {
        let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
        let inodes = tables.iter().flat_map(|table| listening_inodes(table, port));
        let sockets: Vec<String> = inodes.map(|inode| format!("socket:[{inode}]")).collect();
        Self(find_process(&sockets))
    }

    /// Returns the `kuik up` that started the process and would restart it, or the process itself if there is none.
    pub(crate) fn or_its_parent(self) -> Self {
        let parent = self.child_pid().and_then(parent_of);
        match parent.and_then(|pid| Some((name_of(Path::new(&format!("/proc/{pid}")))?, pid))) {
            Some((name, pid)) if name == PARENT_NAME => Self(Some((format!("another {name} up"), pid))),
            _ => self,
        }
    }

    /// Whether the process is a child of a `kuik up` that restarts it when it ends.
    pub(crate) fn is_restarted(&self) -> bool {
        let parent = self.child_pid().and_then(parent_of);
        let arguments = parent.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
        arguments.is_some_and(|arguments| {
            let has = |word| arguments.split('\0').any(|argument| argument == word);
            has("up") && !has("--no-restart")
        })
    }

    /// Whether the process has the name of a child of `kuik up`.
    pub(crate) fn is_child(&self) -> bool {
        self.child_pid().is_some()
    }

    /// The process id, if the process has the name of a child of `kuik up`.
    pub(crate) fn child_pid(&self) -> Option<u32> {
        let child = self
            .0
            .as_ref()
            .filter(|(name, _pid)| CHILD_NAMES.contains(&name.as_str()));
        child.map(|(_name, pid)| *pid)
    }
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some((name, pid)) => write!(f, " by {name} (process {pid})"),
            None => Ok(()),
        }
    }
}

fn listening_inodes(table: &str, port: u16) -> Vec<&str> {
    let port = format!(":{port:04X}");
    let rows = table
        .lines()
        .skip(1)
        .map(|row| row.split_whitespace().collect::<Vec<_>>());
    let listening = rows.filter(|row| {
        let local = row.get(1).is_some_and(|local| local.ends_with(&port));
        local && row.get(3) == Some(&STATE_LISTEN)
    });
    listening.filter_map(|row| row.get(9).copied()).collect()
}

fn find_process(sockets: &[String]) -> Option<(String, u32)> {
    if sockets.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut owners = processes.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        has_socket(&entry.path(), sockets).then_some((entry.path(), pid))
    });
    let (path, pid) = owners.next()?;
    Some((name_of(&path)?, pid))
}

fn name_of(process: &Path) -> Option<String> {
    let name = fs::read_to_string(process.join("comm")).ok()?;
    Some(name.trim().to_owned())
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

fn has_socket(process: &Path, sockets: &[String]) -> bool {
    let Ok(descriptors) = fs::read_dir(process.join("fd")) else {
        return false;
    };
    let mut targets = descriptors
        .flatten()
        .filter_map(|entry| fs::read_link(entry.path()).ok());
    targets.any(|target| {
        target
            .to_str()
            .is_some_and(|target| sockets.iter().any(|socket| socket == target))
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn listener_of_this_process_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let owner = PortOwner::of(listener.local_addr().unwrap().port());
        assert!(
            owner
                .to_string()
                .ends_with(&format!("(process {})", std::process::id()))
        );
    }

    #[test]
    fn the_parent_of_a_process_is_found() {
        assert_eq!(parent_of(std::process::id()), Some(std::os::unix::process::parent_id()));
    }

    #[test]
    fn unknown_owner_prints_as_an_empty_string() {
        assert_eq!(PortOwner(None).to_string(), "");
        assert!(!PortOwner(None).is_child());
    }

    #[test]
    fn children_are_recognized_by_their_names() {
        let owner = |name: &str| PortOwner(Some((name.to_owned(), 42)));
        assert!(owner("kuik-cache-node").is_child());
        assert_eq!(owner("kuik-cache-node").child_pid(), Some(42));
        assert!(!owner("nginx").is_child());
        assert_eq!(owner("nginx").child_pid(), None);
        assert_eq!(owner("nginx").to_string(), " by nginx (process 42)");
    }
}
