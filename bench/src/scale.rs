//! `bench scale`: what further cache nodes gain, and how a cache behaves under overload.
//!
//! | part | work | compared with |
//! |---|---|---|
//! | [`storm`] | many different first pulls from a slow source, and cached pulls meanwhile | direct pulls |
//! | [`fan_out`] | many proxies pull one cached layer over capped links | one cache node, and distribution behind nginx |

mod fan_out;
mod report;
mod storm;

use anyhow::Result;
use clap::Args;

use crate::machine::Machine;
use crate::scratch;
use crate::site::Site;
use report::Report;

/// The sizes of the two parts.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Number of proxies that pull one cached layer; 0 skips that part
    #[arg(long, default_value_t = 36, value_parser = clap::value_parser!(u8).range(..=100))]
    proxies: u8,
    /// Number of rounds of that part, each with another layer
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Number of first pulls in the storm; 0 skips that part
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u16).range(..=1500))]
    first_pulls: u16,
}

pub(crate) fn run(plan: &Plan) -> Result<Report> {
    daemon::descriptors::raise_limit();
    let directory = scratch::directory("scale")?;
    let mut site = Site::create(directory.path(), fan_out::CACHE_NODES_MAX, plan.proxies.max(1))?;
    // The storm comes first, while the links have no cap.
    let storm = (plan.first_pulls > 0).then(|| storm::run(&mut site, plan.first_pulls.into()));
    let storm = storm.transpose()?;
    let fan_out = (plan.proxies > 0).then(|| fan_out::run(&mut site, plan.rounds));
    Ok(Report {
        machine: Machine::this(),
        fan_out: fan_out.transpose()?,
        storm,
    })
}
