//! The chaos suite: a real cluster under random faults while clients pull, checked from the first pull to the last byte.
//!
//! A seed determines the faults, the images and the pulls. Each cache node is a process in its own network namespace and
//! on its own small disk. A run has these parts:
//!
//! | part | task |
//! |---|---|
//! | `plan`, `fault` | choose the faults; pure |
//! | `injection` | injects each fault and proves that it happened |
//! | `site`, `network`, `source`, `processes` | the machines, and the processes on them |
//! | `clients`, `observer`, `prober` | pull, watch and write all the time, and record what they see |
//! | `workers` | proxies that roll out a layer among themselves while one of them fails |
//! | `turnover` | keeps the cache full, if the seed is odd |
//! | `held_tags` | freezes a tag, gives another a cool-down, and moves both at the source |
//! | `moving_tag`, `private_image` | read a tag that keeps moving, and request a private image without access |
//! | `recalled_images` | recalls images, and keeps requesting them |
//! | `history`, `acknowledged`, `last_write` | the observations, and the images and writes that the cluster must not lose |
//! | `checks`, `gaps` | judge the history, and find the times without a commit; pure |
//! | `report` | text, JSON, and the page of [`drill`] |
//!
//! With `--operator`, the faults are an operator's actions instead; [`operator`] has the parts of such a run.
//!
//! | to add | extend |
//! |---|---|
//! | a kind of fault | `fault::Kind` and `injection` |
//! | a rule, also about the order of events | `checks::CHECKS`, and `history` if it needs more facts |
//! | a deliberate defect, which a run must find | [`daemon::defect::Defect`], and the table in `tests/defects.rs` |

mod acknowledged;
mod checks;
mod clients;
mod configuration;
mod control;
mod fault;
mod gaps;
mod held_tags;
mod history;
mod injection;
mod last_write;
mod moving_tag;
mod network;
mod observer;
pub mod operator;
mod options;
mod outlooks;
mod plan;
mod private_image;
mod prober;
mod processes;
mod recalled_images;
mod report;
mod run;
mod site;
mod source;
mod turnover;
mod workers;

pub use fault::Kind;
pub use options::Options;
pub use report::Report;
pub use run::{prepare, run};
