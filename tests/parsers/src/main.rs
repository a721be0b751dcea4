//! Runs libFuzzer on the target that `KUIK_FUZZ_TARGET` names, with its examples in the directory `KUIK_FUZZ_CORPUS`.

#![no_main]

use std::env::var;
use std::sync::LazyLock;

use parsers::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = var("KUIK_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        println!("{}", TARGETS.map(|target| target.name).join(" "));
        std::process::exit(if name.is_empty() { 0 } else { 2 })
    })
});

fn write_examples() {
    for (number, example) in (TARGET.examples)().into_iter().enumerate() {
        let directory = var("KUIK_FUZZ_CORPUS").expect("tools/fuzz sets it");
        std::fs::write(format!("{directory}/example-{number}"), example).expect("the corpus is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: write_examples(), |bytes: &[u8]| (TARGET.check)(bytes));
