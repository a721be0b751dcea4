//! The decisions of a fire drill, and the report that `kuik chaos` and the chaos suite have in common. Pure.
//!
//! | module | job |
//! |---|---|
//! | [`install`] | the facts about an installation, and the advice that follows from them |
//! | [`plan`] | which faults a drill injects, and which it refuses |
//! | [`preview`] | the plan for people and as JSON |
//! | [`timeline`] | what happened: faults, pulls, leaders and pods |
//! | [`finding`] | what went wrong in a drill |
//! | [`report`] | all of it as text, as JSON and as one HTML file |

pub mod finding;
pub mod install;
pub mod plan;
pub mod preview;
pub mod report;
pub mod timeline;
