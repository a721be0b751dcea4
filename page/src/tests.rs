//! Tests of the requests that the page refuses. The tests with a browser and a cluster are in `tests/e2e`.

use std::collections::BTreeSet;
use std::sync::Mutex;

use async_trait::async_trait;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use daemon::shutdown::{Phase, Shutdown};
use http_body_util::BodyExt;
use oci::{ImageReference, Repository};
use proto::tag_rules::{Edit, WrittenRule};
use reports::tags::RuleStore;
use reports::{Node, Nodes, ReportError};
use tower::ServiceExt;

use super::*;

const PIN: &str = r#"{"verb": "pin", "image": "http://localhost:7439/v2/a.test/app/manifests/1"}"#;
const ACTION: [(&str, &str); 3] = [
    ("host", "localhost:7450"),
    ("x-kuik", "1"),
    ("content-type", "application/json"),
];

/// A cluster without nodes, which records actions.
#[derive(Default)]
struct Recorder(Mutex<Vec<String>>);

#[async_trait]
impl Nodes for Recorder {
    async fn list(&self) -> Result<Vec<Node>, ReportError> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl Actions for Recorder {
    async fn perform(&self, verb: Verb, image: &ImageReference) -> Result<String, ReportError> {
        self.0.lock().unwrap().push(format!("{verb:?} {image}"));
        Ok("is done".to_owned())
    }

    fn rules(&self) -> &dyn RuleStore {
        self
    }
}

#[async_trait]
impl RuleStore for Recorder {
    async fn rules(&self, _: &Repository) -> Result<Vec<WrittenRule>, ReportError> {
        Ok(Vec::new())
    }

    async fn edit(&self, repository: &Repository, edit: &Edit) -> Result<bool, ReportError> {
        self.0.lock().unwrap().push(format!("{repository} {edit:?}"));
        Ok(true)
    }
}

struct Page {
    router: Router,
    recorder: Arc<Recorder>,
    _shutdown: Shutdown,
}

impl Page {
    fn new(access: Access) -> Self {
        let (recorder, shutdown) = (Arc::new(Recorder::default()), Shutdown::new());
        let cluster = Cluster::on_machine(Arc::<Recorder>::clone(&recorder));
        Self {
            router: router(
                cluster,
                Arc::<Recorder>::clone(&recorder),
                access,
                shutdown.tasks(Phase::Serve),
            ),
            recorder,
            _shutdown: shutdown,
        }
    }

    /// Sends a `POST` if there is a body.
    async fn send(&self, path: &str, headers: &[(&str, &str)], body: &str) -> (StatusCode, String) {
        let request = Request::builder()
            .uri(path)
            .method(if body.is_empty() { "GET" } else { "POST" });
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        assert!(
            response.headers().contains_key("content-security-policy"),
            "{response:?}"
        );
        let (status, body) = (response.status(), response.into_body().collect().await.unwrap());
        (status, String::from_utf8(body.to_bytes().to_vec()).unwrap())
    }
}

#[tokio::test]
async fn page_without_a_login_is_served_only_under_loopback_names() {
    let page = Page::new(Access::ThisMachine);
    for host in ["localhost", "LOCALHOST:1", "127.0.0.1:7450", "[::1]:7450", "[::1]"] {
        assert_eq!(page.send("/", &[("host", host)], "").await.0, StatusCode::OK, "{host}");
    }
    for host in [
        "other.test:7450",
        "localhost.other.test",
        "127.0.0.1.other.test:80",
        "10.0.0.1",
        "",
    ] {
        assert_eq!(
            page.send("/", &[("host", host)], "").await.0,
            StatusCode::FORBIDDEN,
            "{host}"
        );
    }
}

#[tokio::test]
async fn action_needs_what_another_site_cannot_send() {
    let page = Page::new(Access::ThisMachine);
    let send = async |headers: &[(&str, &str)]| page.send("/api/v1/actions", headers, PIN).await;
    assert_eq!(send(&[ACTION[0], ACTION[2]]).await.0, StatusCode::FORBIDDEN);
    assert_eq!(
        send(&[ACTION[0], ACTION[1]]).await.0,
        StatusCode::UNSUPPORTED_MEDIA_TYPE
    );
    for site in ["cross-site", "same-site"] {
        assert_eq!(
            send(&[&ACTION[..], &[("sec-fetch-site", site)]].concat()).await.0,
            StatusCode::FORBIDDEN
        );
    }
    assert!(page.recorder.0.lock().unwrap().is_empty());
    assert_eq!(send(&ACTION).await.1, r#"{"message":"a.test/app:1 is done"}"#);
    assert_eq!(*page.recorder.0.lock().unwrap(), ["Pin a.test/app:1"]);
}

#[tokio::test]
async fn nobody_gets_in_without_a_password() {
    let empty = Login {
        username: "admin".to_owned(),
        password: String::new(),
    };
    for login in [None, Some(empty)] {
        let page = Page::new(Access::Login(Box::new(move || login.clone())));
        // The user name and an empty password.
        let (status, _) = page.send("/", &[("authorization", "Basic YWRtaW46")], "").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    }
}

#[tokio::test]
async fn errors_name_the_parameter_and_its_values() {
    let page = Page::new(Access::ThisMachine);
    let table = [
        (
            "images?sort=age",
            "",
            400,
            "sort must be one of name, outlook, size, last-use, pods",
        ),
        ("images?only=pinned,big", "", 400, "only must be one of at-risk"),
        ("images?limit=5000", "", 400, "limit must be at most 1000"),
        ("removals?offset=-1", "", 400, "offset must be a number"),
        ("traffic?period=1y", "", 400, "period must be one of 5m, 1h, 24h, 7d"),
        ("image?name=No+Image", "", 400, "No Image"),
        (
            "actions",
            r#"{"verb": "burn", "image": "a"}"#,
            422,
            "expected one of `warm`",
        ),
        (
            "actions",
            r#"{"verb": "pin", "image": "sha256:0123456789ab"}"#,
            400,
            "a digest alone",
        ),
        ("status", "", 503, "no cache node responds"),
        ("images", "", 503, "no cache node responds"),
        ("actions", "", 405, "use POST"),
        ("nothing", "", 404, "/api/v1/"),
    ];
    for (path, body, code, part) in table {
        let (status, text) = page.send(&format!("/api/v1/{path}"), &ACTION, body).await;
        assert!(
            status == code && text.starts_with(r#"{"error":"#) && text.contains(part),
            "{path}: {status} {text}"
        );
    }
}

#[test]
fn every_static_file_is_served() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("static");
    for directory in ["", "views/"] {
        for entry in std::fs::read_dir(root.join(directory)).unwrap().map(Result::unwrap) {
            let name = format!("{directory}{}", entry.file_name().display());
            assert!(
                entry.path().is_dir() || assets::FILES.iter().any(|(file, _)| *file == name),
                "{name}"
            );
        }
    }
}

#[test]
fn scripts_name_exactly_the_pages_of_the_manual_that_are_served() {
    let words = assets::FILES.iter().flat_map(|(_, text)| text.split(['"', '#']));
    let named: BTreeSet<&str> = words
        .filter(|word| word.starts_with("docs/") && word.ends_with(".md"))
        .collect();
    let served: BTreeSet<&str> = assets::MANUAL.iter().map(|(path, _)| *path).collect();
    assert_eq!(named, served);
}
