//! Mutating webhooks like those of Kyverno, Gatekeeper and service meshes, on the control plane's loopback address.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubernetes_e2e::{Fixture, Recording, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Rule, SECRET, registry_of};

const PORT: u16 = 18443;

/// A server for all mutating rules. The path of a request names the rule.
pub(super) struct Webhooks {
    certificate: String,
    /// socat, which listens with TLS in the cluster's network, and relays to a Unix socket of this process.
    _relay: Recording,
    _directory: TempDir,
}

impl Webhooks {
    pub(super) fn start(fixture: &Fixture) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let (identity, socket) = (directory.path().join("identity.pem"), directory.path().join("socket"));
        let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        std::fs::write(&identity, signed.cert.pem() + &signed.signing_key.serialize_pem())?;
        let listener = UnixListener::bind(&socket)?;
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || while answer(&stream).is_ok() {});
            }
        });
        let listen = format!(
            "OPENSSL-LISTEN:{PORT},bind=127.0.0.1,fork,reuseaddr,backlog=128,nodelay,verify=0,cert={}",
            identity.display()
        );
        let connect = format!("UNIX-CONNECT:{}", socket.display());
        let relay = fixture
            .infra()
            .keep_running("/usr/bin/socat", &["-lf/dev/null", &listen, &connect])?;
        let probe = format!("exec 3<>/dev/tcp/127.0.0.1/{PORT}");
        wait::until(Duration::from_secs(30), "the webhooks to listen", || {
            fixture.infra().exec("control", &["bash", "-c", &probe]).map(Some)
        })?;
        Ok(Self {
            certificate: signed.cert.pem(),
            _relay: relay,
            _directory: directory,
        })
    }

    /// Returns the registration of a rule for the namespaces whose label says `order`. The API server calls webhooks in the
    /// order of their names. Like Kyverno's, the later webhook for registries is called again after other changes.
    pub(super) fn configuration(&self, rule: Rule, order: &str) -> Value {
        let is_after = order == "after";
        let operations = if rule == Rule::Replace {
            json!(["CREATE", "UPDATE"])
        } else {
            json!(["CREATE"])
        };
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
            "metadata": {"name": format!("{}-{}", if is_after { "z" } else { "a" }, rule.name()), "labels": {"table": "rules"}},
            "webhooks": [{
                "name": format!("{}.rules.kuik.test", rule.name()),
                "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Fail",
                "reinvocationPolicy": if is_after && rule == Rule::Replace { "IfNeeded" } else { "Never" },
                "namespaceSelector": {"matchLabels": {rule.name(): order}},
                "clientConfig": {
                    "url": format!("https://127.0.0.1:{PORT}/{}", rule.name()),
                    "caBundle": STANDARD.encode(&self.certificate),
                },
                "rules": [{
                    "apiGroups": [""], "apiVersions": ["v1"], "operations": operations,
                    "resources": ["pods", "pods/ephemeralcontainers"],
                }],
            }],
        })
    }
}

/// Answers one request.
fn answer(mut stream: &UnixStream) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = (&mut reader)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.context("a request")?.parse()?];
    reader.read_exact(&mut body)?;
    let request = serde_json::from_slice::<Value>(&body)?["request"].take();
    let rule = Rule::ALL.into_iter().find(|rule| head[0].contains(rule.name()));
    let registry = registry_of(request["namespace"].as_str().context("a namespace")?);
    let patch = patch(rule.context("a rule")?, registry, &request["object"]["spec"]);
    let review = json!({
        "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "response": {
            "uid": request["uid"], "allowed": true, "patchType": "JSONPatch",
            "patch": STANDARD.encode(json!(patch).to_string()),
        },
    })
    .to_string();
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}",
        review.len()
    );
    Ok(stream.write_all(format!("{head}\r\n\r\n{review}").as_bytes())?)
}

fn patch(rule: Rule, registry: &str, spec: &Value) -> Vec<Value> {
    let images = ["containers", "initContainers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|list| {
            let containers = spec[list].as_array().into_iter().flatten().enumerate();
            containers
                .filter_map(move |(index, one)| Some((format!("/spec/{list}/{index}/image"), one["image"].as_str()?)))
        });
    let set = |path: &str, value: Value| json!({"op": "add", "path": path, "value": value});
    match rule {
        Rule::Replace => images
            .filter_map(|(path, image)| Some(set(&path, json!(format!("{registry}/{}", image.split_once('/')?.1)))))
            .collect(),
        Rule::Secrets
            if spec["containers"][0]["image"]
                .as_str()
                .is_some_and(|image| image.starts_with(registry)) =>
        {
            vec![set("/spec/imagePullSecrets", json!([{"name": SECRET}]))]
        }
        Rule::Sidecar if spec["initContainers"].is_null() => {
            let sidecar = json!({"name": "sidecar", "image": format!("{registry}/rules/sidecar:1"), "args": ["true"]});
            vec![set("/spec/initContainers", json!([sidecar]))]
        }
        Rule::Secrets | Rule::Sidecar | Rule::AllowList | Rule::NoBarePods => Vec::new(),
    }
}
