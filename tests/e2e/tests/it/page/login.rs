//! The page as Kubernetes runs it: with a login, and with CachedImages. The cache nodes are real, and the CachedImages
//! are fixed; `tests/kubernetes` runs the page on a cluster.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use daemon::shutdown::{Phase, Shutdown};
use page::{Access, CachedImageActions, Login};
use reports::cached_images::{Api, CachedImage};
use reports::prefetches::Prefetch;
use reports::repositories::{Repositories, Repository, RepositoryApi};
use reports::{Cluster, Node, Nodes, ReportError};
use serde_json::{Value, json};
use testkit::scripted::{Server, reply};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::browser::{Browser, Input};
use super::scene::{self, NGINX, wait_listed};

/// The nodes of a cluster, one CachedImage, and the changes that the page has requested.
struct Kubernetes {
    nodes: Vec<Node>,
    changes: Mutex<Vec<String>>,
}

#[async_trait]
impl Nodes for Kubernetes {
    async fn list(&self) -> Result<Vec<Node>, ReportError> {
        Ok(self.nodes.clone())
    }
}

#[async_trait]
impl Api for Kubernetes {
    async fn list(&self) -> Result<Vec<CachedImage>, ReportError> {
        Ok(vec![self.get("").await?])
    }

    async fn get(&self, _: &str) -> Result<CachedImage, ReportError> {
        let pods = json!([{"namespacedName": "shop/web-1"}]);
        let reason = json!({"reason": "NoGrant", "message": "the repository is private", "count": 1, "pods": pods});
        let status = json!({"usedBy": {"count": 12, "pods": pods}, "notRewritten": {"count": 1, "reasons": [reason]}});
        let object = json!({"metadata": {"name": "nginx"}, "spec": {"sourceImage": NGINX}, "status": status});
        Ok(serde_json::from_value(object).unwrap())
    }

    async fn create(&self, object: &Value) -> Result<CachedImage, ReportError> {
        self.patch("new", object).await
    }

    async fn patch(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        self.changes.lock().unwrap().push(format!("{name} {patch}"));
        self.get(name).await
    }

    async fn patch_status(&self, name: &str, patch: &Value) -> Result<CachedImage, ReportError> {
        self.patch(name, patch).await
    }

    async fn delete(&self, name: &str) -> Result<(), ReportError> {
        self.patch(name, &Value::Null).await.map(drop)
    }

    async fn list_prefetches(&self) -> Result<Vec<Prefetch>, ReportError> {
        let missing = |node| json!({"node": node, "reason": "PullFailed", "message": "<b>denied</b>"});
        let image =
            json!({"image": NGINX, "nodes": 9, "missingCount": 3, "missing": [missing("gpu-7"), missing("gpu-8")]});
        let ready = json!({"type": "Ready", "message": "images are missing on 3 of 12 nodes"});
        let status = json!({"phase": "Incomplete", "ready": "9/12", "images": [image], "conditions": [ready]});
        let object = json!({"metadata": {"name": "notebooks"}, "status": status});
        Ok(vec![serde_json::from_value(object).unwrap()])
    }
}

/// An API server that refuses all requests for Repositories.
struct Forbidden;

#[async_trait]
impl RepositoryApi for Forbidden {
    async fn list(&self) -> Result<Vec<Repository>, ReportError> {
        Err(ReportError::new("forbidden"))
    }

    async fn get(&self, _: &str) -> Result<Repository, ReportError> {
        Err(ReportError::new("forbidden"))
    }

    async fn create(&self, _: &Value) -> Result<Repository, ReportError> {
        self.get("").await
    }

    async fn patch(&self, name: &str, _: &Value) -> Result<Repository, ReportError> {
        self.get(name).await
    }
}

#[test]
#[ignore = "needs a browser"]
fn only_the_right_password_gets_in_and_other_sites_do_not() {
    let (world, runtime, shutdown) = (
        scene::start(|builder| builder.nodes(1)),
        Runtime::new().unwrap(),
        Shutdown::new(),
    );
    let node = Node {
        name: "kuik-registry-0".to_owned(),
        admin: Ok(world.cluster.nodes()[0].admin["http://".len()..].parse().unwrap()),
    };
    let kubernetes = Arc::new(Kubernetes {
        nodes: vec![node],
        changes: Mutex::default(),
    });
    let port = runtime.block_on(serve(&kubernetes, &shutdown));
    let page = format!("http://kuik.test:{port}");

    let browser = Browser::start(Input::Mouse);
    browser.open(&format!("http://admin:wrong@kuik.test:{port}/"));
    assert!(!browser.text().contains("Overview"), "{}", browser.text());
    assert_eq!(
        e2e::http::get(&format!("http://127.0.0.1:{port}/api/v1/images"))
            .unwrap()
            .status,
        401
    );

    // Why is my image not rewritten?
    for browser in [&Browser::start(Input::Keyboard), &browser] {
        browser.open(&format!("http://admin:right@kuik.test:{port}/"));
        browser.expect(&["2 of 3 images would break", "1 pod would fail to pull"]);
        browser.choose(NGINX);
        browser.expect(&[
            "Not rewritten in 1 pod (NoGrant)",
            "shop/web-1",
            "Give the pod a pull secret",
            "and 11 more",
        ]);
    }
    assert_eq!(browser.accessibility_findings(), json!([]));
    // Over plain HTTP, only a page from loopback gets the browser's usual interface to the clipboard.
    assert_eq!(browser.run("return 'clipboard' in navigator", &[]), false);
    browser.choose("Copy the name");
    browser.expect(&["Copied"]);
    assert_eq!(browser.clipboard(), NGINX);
    browser.run("scrollTo(0, 0)", &[]);
    browser.choose("Pin");
    browser.expect(&["is pinned by CachedImage nginx"]);
    assert_eq!(
        std::mem::take(&mut *kubernetes.changes.lock().unwrap()),
        [r#"nginx {"spec":{"retain":true}}"#]
    );

    // Why does a node lack a prefetched image?
    browser.choose("Prefetches");
    browser.expect(&[
        "notebooks",
        "9 of 12 nodes",
        "gpu-7, gpu-8 (PullFailed: <b>denied</b>)",
        "and 1 more",
    ]);
    for width in [360, 1280] {
        super::looks::check(&browser, "prefetches", "light", width);
    }

    // The browser now sends the login by itself. The page of `kuik up` needs none.
    let other_site = runtime.block_on(Server::start(|_| {
        reply(200).header("content-type", "text/html").body("Other")
    }));
    for target in [&page, world.cluster.page_url()] {
        browser.open(&format!("http://other.test:{}/", other_site.address.port()));
        browser.expect(&["Other"]);
        let body = json!({"verb": "pin", "image": NGINX}).to_string();
        assert_eq!(
            browser.run(FROM_OTHER_SITE, &[json!(target), json!(body)]),
            json!(["refused", "refused"])
        );
    }
    assert_eq!(*kubernetes.changes.lock().unwrap(), [] as [String; 0]);
    wait_listed(&world, NGINX, |row| row["pinned"] == false);
    browser.open(&world.cluster.page_url().replace("127.0.0.1", "other.test"));
    browser.expect(&["open it as localhost"]);
}

/// Requests an action with a preflight and without, and tries to read the list of images.
const FROM_OTHER_SITE: &str = "const [page, body] = arguments;
    const send = (path, options) => fetch(`${page}/api/v1/${path}`, {credentials: 'include', ...options})
        .then(() => 'served', () => 'refused');
    await send('actions', {method: 'POST', body, mode: 'no-cors'});
    const headers = {'X-Kuik': '1', 'Content-Type': 'application/json'};
    return [await send('actions', {method: 'POST', body, headers}), await send('images', {})]";

/// Serves the page with the login `admin:right`, and returns its port.
async fn serve(kubernetes: &Arc<Kubernetes>, shutdown: &Shutdown) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let [nodes, api, actions] = [(); 3].map(|()| Arc::clone(kubernetes));
    let login = Login {
        username: "admin".to_owned(),
        password: "right".to_owned(),
    };
    let (cluster, access) = (
        Cluster::on_kubernetes(nodes, api),
        Access::Login(Box::new(move || Some(login.clone()))),
    );
    page::start(
        listener,
        cluster,
        Arc::new(CachedImageActions(actions, Repositories(Arc::new(Forbidden)))),
        access,
        shutdown.tasks(Phase::Serve),
    );
    port
}
