//! The configured periods of retention.

use std::time::Duration;

use daemon::defect::Defect;
use daemon::policy_timer;
use retention::Rules;

/// How long images are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The grace period: how long a removed image can still be used. Using the image in that time keeps it.
    pub removed: Duration,
    /// How long an image that nobody uses or desires is kept; `None` keeps it as long as there is free space.
    pub unused: Option<Duration>,
    /// Whether an image expires or is evicted only if its registry still has it.
    pub keeps_only_copies: bool,
}

impl Retention {
    pub(crate) fn rules(&self) -> Rules {
        let mut rules = Rules::new(self.removed.as_secs(), self.unused.map(|unused| unused.as_secs()));
        rules.keeps_only_copies = self.keeps_only_copies && !Defect::UncheckedDeletion.is_on();
        if Defect::EagerEviction.is_on() {
            (rules.expiry_s, rules.keeps_only_copies) = (Some(0), false);
        }
        if policy_timer::is_short() {
            rules.with_short_timers()
        } else {
            rules
        }
    }
}
