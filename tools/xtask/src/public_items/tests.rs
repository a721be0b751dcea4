//! Records a small workspace as a release, changes it, and runs the check.

use std::path::Path;

use super::{RELEASED, check_checkout, record_checkout};

const LIBRARY: &str = r#"
    mod inner {
        use std::time::Duration;
        type Bytes = Vec<u8>;
        #[derive(Clone, Debug)]
        pub struct Peer { pub id: u8, pub wait: Duration }
        pub struct Client { pub name: String, port: u16 }
        impl Client {
            pub const fn new() -> Self {}
            pub async fn ask(&self, peer: &Peer, body: Bytes) -> Option<Reply> {}
            fn private() {}
        }
        impl From<Peer> for String {}
        impl std::str::FromStr for Peer { type Err = u8; }
        pub struct Reply { pub code: u16 }
        pub fn unexported() {}
    }
    pub use inner::{Client, Peer};
    pub mod kinds {
        pub enum Kind { A, B(u8), C { size: u64 } }
        #[non_exhaustive] pub enum Open { X }
    }
    pub trait Store: Send { fn get(&self) -> u8; fn has(&self) -> bool { true } }
    mod start { pub fn start(port: u16) {} }
    pub use start::start;
    pub struct Tag(String);
    macro_rules! text { ($name:ident) => { impl $name { pub fn as_str(&self) -> &str {} } }; }
    text!(Tag);
    #[kube(kind = "Image", status = "Tag")]
    pub struct ImageSpec { pub url: String }
    pub mod v1 { tonic::include_proto!("kuik.v1"); }
"#;
const GENERATED: &str = "pub struct Request { pub digest: String } pub trait Service { fn pull(&self); }";

fn write(root: &Path, crates: &[(&str, &str)], generated: &str) {
    for (name, text) in crates {
        let source = root.join("crates").join(name).join("src");
        std::fs::create_dir_all(&source).unwrap();
        std::fs::write(source.join("lib.rs"), text).unwrap();
    }
    std::fs::write(root.join("kuik.v1.rs"), generated).unwrap();
}

fn released() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join(RELEASED)).unwrap();
    write(root.path(), &[("a", LIBRARY)], GENERATED);
    record_checkout(root.path(), root.path()).unwrap();
    root
}

/// Returns the problems that the check reports for these crates.
fn problems(crates: &[(&str, &str)], generated: &str) -> Vec<String> {
    let root = released();
    write(root.path(), crates, generated);
    let Err(error) = check_checkout(root.path(), root.path()) else {
        return Vec::new();
    };
    let text = format!("{error:#}");
    assert!(text.contains("compatibility.md"), "{text}");
    text.lines().skip(1).map(|line| line.trim().to_owned()).collect()
}

fn problems_after(old: &str, new: &str) -> Vec<String> {
    assert!(LIBRARY.contains(old) || GENERATED.contains(old), "{old}");
    problems(&[("a", &LIBRARY.replace(old, new))], &GENERATED.replace(old, new))
}

/// Each row has a text, its replacement, and the beginning of the only problem.
fn assert_each_fails(rows: &[(&str, &str, &str)]) {
    for (old, new, expected) in rows {
        let problems = problems_after(old, new);
        assert!(
            problems.len() == 1 && problems[0].starts_with(expected),
            "{new}: {problems:#?}"
        );
    }
}

#[test]
fn new_field_fails() {
    assert_each_fails(&[
        (
            "pub id: u8,",
            "pub id: u8, pub zone: u8,",
            "a::Peer::zone is a new field",
        ),
        (
            "pub id: u8,",
            "pub id: u8, zone: u8,",
            "a::Peer has gained a private field",
        ),
        (
            "pub struct Peer",
            "#[non_exhaustive] pub struct Peer",
            "a::Peer has gained",
        ),
        (
            "size: u64",
            "size: u64, age: u8",
            "a::kinds::Kind::C::age is a new field",
        ),
        ("B(u8)", "B(u8, u8)", "a::kinds::Kind::B::1 is a new field"),
        ("{ A,", "{ A(u8),", "a::kinds::Kind::A::0 is a new field"),
        (
            "pub digest",
            "pub size: u64, pub digest",
            "a::v1::Request::size is a new field",
        ),
    ]);
}

#[test]
fn new_variant_fails() {
    assert_each_fails(&[
        ("{ A,", "{ A, D { size: u64 },", "a::kinds::Kind::D is a new variant"),
        (
            "pub enum Kind",
            "#[non_exhaustive] pub enum Kind",
            "a::kinds::Kind has gained",
        ),
    ]);
}

#[test]
fn new_required_method_fails() {
    assert_each_fails(&[
        ("fn get(", "fn put(&self); fn get(", "a::Store::put is newly required"),
        ("-> bool { true }", "-> bool;", "a::Store::has is newly required"),
        (
            "fn pull(",
            "fn push(&self); fn pull(",
            "a::v1::Service::push is newly required",
        ),
        (
            "Store: Send",
            "Store: Send + Sync",
            "a::Store was `trait Send`, and is `trait Send + Sync`",
        ),
    ]);
}

#[test]
fn changed_signature_fails() {
    assert_each_fails(&[
        (
            "start(port: u16)",
            "start(port: u32)",
            "a::start was `fn(u16)`, and is `fn(u32)`",
        ),
        ("start(port: u16)", "start(port: u16, wait: bool)", "a::start was"),
        ("peer: &Peer", "peer: Peer", "a::Client::ask was"),
        ("ask(&self", "ask(&mut self", "a::Client::ask was"),
        ("async fn ask", "fn ask", "a::Client::ask was"),
        ("Option<Reply>", "Vec<Reply>", "a::Client::ask was"),
        ("= Vec<u8>", "= Box<[u8]>", "a::Client::ask was"),
        ("const fn new", "fn new", "a::Client::new has lost `const`"),
        (
            "pub id: u8",
            "pub id: u16",
            "a::Peer::id was `field u8`, and is `field u16`",
        ),
        (
            "use std::time::",
            "use chrono::",
            "a::Peer::wait was `field std::time::Duration`",
        ),
        ("pub code: u16", "pub code: u32", "hidden::Reply::code was"),
        (
            "type Err = u8",
            "type Err = u16",
            "a::Peer was `impl FromStr with Err = u8`",
        ),
        ("-> &str", "-> String", "a::Tag::as_str was"),
        ("{ A,", "{ A {},", "a::kinds::Kind::A has lost `unit`"),
        ("pub trait Store", "#[async_trait] pub trait Store", "a::Store was"),
        (r#"status = "Tag""#, r#"status = "u8""#, "a::Image::status was"),
    ]);
}

#[test]
fn item_that_callers_can_no_longer_use_fails() {
    assert_each_fails(&[
        ("pub fn as_str", "pub(crate) fn as_str", "a::Tag::as_str is gone"),
        (
            "pub const fn new",
            "#[cfg(test)] pub const fn new",
            "a::Client::new is gone",
        ),
        ("pub name", "name", "a::Client::name is gone"),
        ("B(u8),", "", "a::kinds::Kind::B is gone"),
        ("pub mod kinds", "mod kinds", "a::kinds is gone"),
        ("pub use start", "use start", "a::start is gone"),
        ("Clone, Debug", "Debug", "a::Peer has lost `impl Clone`"),
        (
            "impl From<Peer> for String {}",
            "",
            "a::Peer has lost `impl From<Self> for String`",
        ),
        ("text!(Tag);", "", "a::Tag::as_str is gone"),
    ]);
}

#[test]
fn new_type_that_could_not_grow_fails() {
    let end = "pub struct Tag";
    assert_each_fails(&[
        (
            end,
            "pub struct New { pub id: u8 } pub struct Tag",
            "a::New is new: make it private",
        ),
        (
            end,
            "pub enum New { A } pub struct Tag",
            "a::New is new: make it private",
        ),
    ]);
}

#[test]
fn change_that_no_caller_notices_passes() {
    for (old, new) in [
        ("unexported", "renamed"),
        ("fn private", "pub fn public"),
        ("port: u16", "renamed: u16"),
        ("port: u16 }", "port: u16, pub more: u8 }"),
        ("{ X }", "{ X, Y }"),
        ("pub code: u16", "pub code: u16, pub cause: u8"),
        ("pub wait: Duration", "pub wait: std::time::Duration"),
        ("new() -> Self", "new() -> crate::Client"),
        ("body: Bytes", "mut body: Vec<u8,>"),
        ("-> u8;", "-> u8 { 0 } fn put(&self) {}"),
        ("pub fn start", "pub const fn start"),
        (
            "#[derive(Clone, Debug)]",
            "impl fmt::Debug for Peer {} #[derive(Clone, Copy)]",
        ),
        (
            "pub struct Tag",
            "#[non_exhaustive] pub enum New { A } pub struct Closed(u8); pub struct Tag",
        ),
        ("pub struct Tag", "pub trait New { fn get(&self); } pub struct Tag"),
    ] {
        assert_eq!(problems_after(old, new), [""; 0], "{new}");
    }
}

#[test]
fn item_that_has_moved_passes_with_an_alias() {
    let others = "pub use b::{Client, Image, ImageSpec, Store, Tag, start, v1};";
    for aliases in [
        "pub use b::*;".to_owned(),
        "mod b {} pub use ::b::*;".to_owned(),
        format!("{others} pub use b::{{Peer, kinds::{{self}}}};"),
        format!("{others} pub type Peer = b::Peer; use b as c; pub use c::kinds;"),
    ] {
        let problems = problems(&[("a", &aliases), ("b", LIBRARY)], GENERATED);
        assert_eq!(problems, [""; 0], "{aliases}");
    }
}

#[test]
fn type_alias_does_not_replace_an_enum() {
    let problems = problems_after("pub enum Kind", "pub type Kind = Sort; #[non_exhaustive] pub enum Sort");
    assert!(
        problems
            .iter()
            .any(|text| text.starts_with("a::kinds::Kind::A is gone"))
    );
}

#[test]
fn recording_does_not_hide_a_break() {
    let root = released();
    write(root.path(), &[("a", &LIBRARY.replace("{ A,", "{"))], GENERATED);
    let error = record_checkout(root.path(), root.path()).unwrap_err();
    assert!(error.to_string().contains("a::kinds::Kind::A is gone"), "{error}");
    check_checkout(root.path(), root.path()).unwrap_err();
}
