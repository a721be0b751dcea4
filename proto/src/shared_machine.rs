//! Finds a machine whose loss the cache may not survive, because it runs several cache nodes. The controller and `kuik`
//! report it in the same words.

use std::collections::BTreeMap;

use serde::Serialize;

/// A Kubernetes node that runs more cache nodes than the cache can lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SharedMachine {
    /// Name of the Kubernetes node.
    pub machine: String,
    /// The pods of the cache nodes there, in order of their names. There are at least two.
    pub pods: Vec<String>,
}

impl SharedMachine {
    /// Returns the machine with the most cache nodes, if those are more than `failure_tolerance`. `pods` are the names of
    /// the pods, each with its machine. `None` also if the cache cannot lose any node: machines make no difference then.
    pub fn find<'a>(pods: impl IntoIterator<Item = (&'a str, &'a str)>, failure_tolerance: u32) -> Option<Self> {
        let mut by_machine: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (pod, machine) in pods {
            by_machine.entry(machine).or_default().push(pod.to_owned());
        }
        let (machine, mut pods) = by_machine.into_iter().max_by_key(|(_, pods)| pods.len())?;
        pods.sort();
        (failure_tolerance > 0 && pods.len() > failure_tolerance as usize).then(|| Self {
            machine: machine.to_owned(),
            pods,
        })
    }

    /// Returns the problem, with which [`SharedMachine::advice`] begins.
    pub fn problem(&self) -> String {
        format!(
            "machine {} runs {} cache nodes, more than the cache can lose",
            self.machine,
            self.pods.len()
        )
    }

    /// Returns the problem and its remedy, in one line that ends with a command. `namespace` is that of the pods.
    pub fn advice(&self, namespace: &str) -> String {
        let problem = self.problem();
        let pod = self.pods.last().map_or("", String::as_str);
        format!(
            "{problem}. When all are ready and another machine has room, move one there (if its volume is a local disk, \
             delete its claim too): kubectl --namespace {namespace} delete pod {pod}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_counts_if_it_runs_more_cache_nodes_than_can_be_lost() {
        for (machines, failure_tolerance, expected) in [
            ("a b c", 1, None),
            ("a b b", 1, Some("b")),
            ("a a a", 1, Some("a")),
            ("a b b", 0, None),
            ("a a b b c", 2, None),
            ("a a b c d", 1, Some("a")),
            ("a b a c a", 2, Some("a")),
        ] {
            let pods = ["r-0", "r-1", "r-2", "r-3", "r-4"].into_iter().zip(machines.split(' '));
            let found = SharedMachine::find(pods, failure_tolerance).map(|shared| shared.machine);
            assert_eq!(found.as_deref(), expected, "{machines}, {failure_tolerance}");
        }
    }
}
