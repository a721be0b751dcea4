//! `kuik blobs check` names what is wrong with a store.

use std::process::Command;

use e2e::{Fault, program};

use crate::object_store::world::Store;

/// Returns whether the check passed, and all that it printed.
pub(crate) fn check(url: &str, variables: &[(&str, String)]) -> (bool, String) {
    let mut kuik = Command::new(program("kuik").unwrap());
    kuik.env_clear()
        .envs(std::env::var_os("KUIK_BIN_DIR").map(|directory| ("KUIK_BIN_DIR", directory)));
    let output = kuik
        .args(["blobs", "check", url])
        .envs(variables.iter().cloned())
        .output();
    let output = output.unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!printed.contains("canary"), "{printed}");
    (output.status.success(), printed)
}

#[test]
#[ignore = "needs an object store"]
fn check_passes_on_a_good_store_and_names_each_mistake() {
    let store = Store::start();
    let (url, keys) = (store.url("trial"), store.server.keys());
    let (has_passed, printed) = check(&url, &keys);
    let works = format!("{} works\n", store.server.location("trial"));
    assert!(has_passed && printed.ends_with(&works), "{printed}");
    assert!(store.server.objects("trial").unwrap().is_empty() && !store.server.has_unfinished_uploads().unwrap());

    let fails_with = |variables: &[(&str, String)], expected: &str| {
        let (has_passed, printed) = check(&url, variables);
        assert!(!has_passed && printed.contains(expected), "{expected}: {printed}");
    };
    fails_with(&[], "credentials are missing or incomplete; set");
    fails_with(&store.wrong_keys(), "refuses access");
    store.relay.set_fault(Fault::FlipBitAt(3 << 20));
    fails_with(&keys, "has other bytes");
    for (status, code, expected) in [
        (403, "RequestTimeTooSkewed", "the clock of this machine"),
        (301, "PermanentRedirect", "check the region"),
        (404, "NoSuchBucket", "create the bucket"),
        (403, "AccessDenied", "and their rights"),
    ] {
        store.relay.set_fault(Fault::Respond {
            method: "",
            path: "",
            status,
            code,
        });
        fails_with(&keys, expected);
    }
    store.relay.set_fault(Fault::Reset);
    fails_with(&keys, "write: object store is unreachable: 127.0.0.1");
}
