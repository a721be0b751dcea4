//! The three processes of one system. They are killed, and restarted with their data.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use e2e::Process;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::client::{Api, Client, MemberStatus};
use super::etcd;

pub(crate) const MEMBERS: usize = 3;

/// Timeout for the members to agree on a leader after a start; long enough for debug builds on a busy machine.
const AGREE_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for a leader to stop. A cache node finishes its responses, which takes 25 s at most.
const STOP_DEADLINE: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(50);
/// Entries that a member may be behind: it appends the next ones as soon as the others.
const BEHIND_MAX: u64 = 100;

/// The command that starts a member, and the member's client.
pub(crate) struct Launch {
    pub(crate) command: Command,
    pub(crate) log: PathBuf,
    pub(crate) client: Client,
}

struct Member {
    launch: Launch,
    process: Process,
}

impl Member {
    fn start(mut launch: Launch) -> Result<Self> {
        let process = Process::start(&mut launch.command, &launch.log)?;
        Ok(Self { launch, process })
    }
}

/// The members of one system. They are killed when this is dropped.
pub(crate) struct Members(Vec<Member>);

impl Members {
    pub(crate) fn start(launches: Vec<Launch>) -> Result<Self> {
        // A member that cannot be started must not leave the others running.
        let mut members = Self(Vec::new());
        for launch in launches {
            members.0.push(Member::start(launch)?);
        }
        Ok(members)
    }

    pub(crate) fn clients(&self) -> Vec<Client> {
        self.0.iter().map(|member| member.launch.client.clone()).collect()
    }

    /// Waits until all members follow the same leader, and returns its position.
    pub(crate) async fn leader(&mut self) -> Result<usize> {
        let end = Instant::now() + AGREE_DEADLINE;
        loop {
            self.0.iter_mut().try_for_each(|member| member.process.check())?;
            let statuses = self.statuses().await;
            if let Some(leader) = statuses.as_deref().ok().and_then(leader_of) {
                return Ok(leader);
            }
            if Instant::now() >= end {
                let logs: String = self.0.iter().map(|member| member.process.log_tail()).collect();
                bail!("no common leader after {AGREE_DEADLINE:?}: {statuses:?}\n{logs}");
            }
            sleep(POLL).await;
        }
    }

    async fn statuses(&self) -> Result<Vec<MemberStatus>> {
        try_join_all(self.0.iter().map(|member| member.launch.client.status())).await
    }

    pub(crate) fn kill(&mut self, member: usize) -> Result<()> {
        self.0[member].process.kill()
    }

    /// Moves leadership to another member in the way of a rolling restart: a cache node is stopped, and etcd is asked.
    pub(crate) async fn move_leader(&mut self, leader: usize) -> Result<()> {
        let client = &self.0[leader].launch.client;
        if let Api::Etcd = client.api {
            let successor = self.statuses().await?[(leader + 1) % MEMBERS].id;
            return etcd::move_leader(client.channel.clone(), successor)
                .await
                .context("move the leader of etcd");
        }
        let process = &mut self.0[leader].process;
        process.terminate()?;
        let end = Instant::now() + STOP_DEADLINE;
        while process.ended()?.is_none() {
            if Instant::now() >= end {
                bail!(
                    "the leader still runs {STOP_DEADLINE:?} after SIGTERM\n{}",
                    process.log_tail()
                );
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Starts the members that have ended.
    pub(crate) fn restart_ended(&mut self) -> Result<()> {
        for Member { launch, process } in &mut self.0 {
            if process.ended()?.is_some() {
                *process = Process::start(&mut launch.command, &launch.log)?;
            }
        }
        Ok(())
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for member in &mut self.0 {
            // Stopping them would take longer, and their data is deleted. If this fails, nothing else can be done.
            let _ = member.process.kill();
        }
    }
}

/// Returns the position of the leader, if all members follow it and none is far behind.
fn leader_of(members: &[MemberStatus]) -> Option<usize> {
    let leader = members.first()?.leader?;
    let last = members.iter().map(|member| member.applied).max()?;
    let follows = |member: &MemberStatus| member.leader == Some(leader) && member.applied + BEHIND_MAX >= last;
    let position = members.iter().position(|member| member.id == leader)?;
    members.iter().all(follows).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_leader_once_all_members_follow_it_closely() {
        let member = |id, leader, applied| MemberStatus { id, leader, applied };
        let first = member(7, Some(8), 500);
        let leader = member(8, Some(8), 501);
        for (last, expected) in [
            (member(9, Some(8), 450), Some(1)),
            (member(9, Some(8), 3), None),
            (member(9, Some(9), 501), None),
            (member(9, None, 501), None),
        ] {
            assert_eq!(leader_of(&[first, leader, last]), expected, "{last:?}");
        }
    }
}
