//! Waits for the cluster, and follows its advice if it does not get on.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use proto::object_store::Home;
use tokio::time::Instant;

use super::starts::recover;
use super::{Scenario, run_noted};
use crate::operator::model::Room;
use crate::operator::status::{Status, store_advice};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for downloads and uploads after a pull or a start. The next audit judges their result.
const IDLE_DEADLINE: Duration = Duration::from_secs(30);
/// Longest wait for all copies, before and after the operator follows the advice.
const HOME_DEADLINE: Duration = Duration::from_secs(45);
/// The leader saves the state ten seconds after a change; the rest is for a busy machine.
const SAVE_TIME: Duration = Duration::from_secs(20);

impl Scenario<'_> {
    /// Reads the status, and tells the model where the blobs are kept.
    pub(super) fn observe(&mut self) -> Result<Option<Status>> {
        let status = self.first.status()?;
        self.room.is_tight = self.setup.is_tight;
        if let Some(status) = status.as_ref().filter(|status| status.quorum) {
            self.room = Room {
                home: status.home(),
                is_store_usable: !status.has_store_problem(),
                ..self.room
            };
            self.model.lives_in(status.home());
        }
        Ok(status)
    }

    /// Gives the cluster time to finish its downloads and uploads.
    pub(super) fn settle(&mut self) -> Result<()> {
        self.wait_for(IDLE_DEADLINE, Status::is_idle).map(drop)
    }

    /// Waits until everything is as safe as the cluster's settings make it. The model counts on nothing else.
    pub(super) fn secure(&mut self) -> Result<()> {
        if !self.wait_for(HOME_DEADLINE, Status::is_at_home)? {
            self.follow_advice()?;
        }
        let mut is_secure = self.wait_for(HOME_DEADLINE, Status::is_at_home)?;
        if is_secure && self.room.home != Home::Nodes {
            sleep(SAVE_TIME);
            is_secure = self.wait_for(HOME_DEADLINE, Status::is_at_home)?;
        }
        if is_secure {
            self.model.secured(self.room.home);
            return Ok(());
        }
        self.journal.note("the blobs are not all where they should be")
    }

    /// Tells the model if the status promises to keep the removed images. Only a search of the leader shows that.
    pub(super) fn read_grace(&mut self) -> Result<()> {
        if self.wait_for(IDLE_DEADLINE, Status::promises_grace)? {
            self.journal.note("the status promises a day of grace")?;
            self.model.reprieved(self.room);
        }
        Ok(())
    }

    /// Runs the commands that the status recommends, and returns whether there were any about the store.
    pub(super) fn follow_advice(&mut self) -> Result<bool> {
        recover(&self.first, &self.journal)?;
        let status = run_noted(&self.first, &self.journal, &["status"])?;
        // The advice is for an owner that is gone for good.
        if self.second.is_running() {
            return Ok(false);
        }
        let advice = store_advice(&status.text);
        for command in &advice {
            self.operate(command)?;
        }
        Ok(!advice.is_empty())
    }

    /// Returns whether the status has met the condition in time.
    fn wait_for(&mut self, deadline: Duration, condition: fn(&Status) -> bool) -> Result<bool> {
        let began = Instant::now();
        while began.elapsed() < deadline {
            sleep(STATUS_INTERVAL);
            if self.observe()?.as_ref().is_some_and(condition) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
