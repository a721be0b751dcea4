//! Does the work of cert-manager for the chart: signs the chart's Certificates and sets the CA of its webhook.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Cluster, wait};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};

/// Number of Certificates in the chart: of the cache nodes, the proxies, the webhook and the controllers.
const N_CERTIFICATES: usize = 4;

/// Timeout for the API server to serve a new CRD.
const SERVED: Duration = Duration::from_secs(30);

const KIND: &str = "certificates.cert-manager.io";

/// A CA, and the CRD of Certificates.
pub(crate) struct Issuer {
    ca: CertifiedIssuer<'static, KeyPair>,
}

impl Issuer {
    /// Creates the CA and the CRD.
    pub(crate) fn install(cluster: &Cluster) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        cluster.apply(&crd())?;
        wait::until(SERVED, "the CRD to be served", || {
            cluster.list(&[KIND, "--all-namespaces"]).map(|_| Some(()))
        })?;
        Ok(Self { ca })
    }

    /// Deletes the CRD, and the Certificates with it.
    pub(crate) fn uninstall(&self, cluster: &Cluster) -> Result<()> {
        cluster.kubectl(&["delete", "customresourcedefinition", KIND])?;
        Ok(())
    }

    /// Signs a new certificate for every Certificate, and sets the CA of the webhooks with cert-manager's annotation.
    pub(crate) fn issue_all(&self, cluster: &Cluster) -> Result<()> {
        let certificates = cluster.list(&[KIND, "--all-namespaces"])?;
        ensure!(
            certificates.len() == N_CERTIFICATES,
            "{} Certificates",
            certificates.len()
        );
        for certificate in &certificates {
            cluster.apply(&self.secret(certificate)?)?;
        }
        for webhooks in cluster.list(&["mutatingwebhookconfigurations"])? {
            self.inject(cluster, &webhooks)?;
        }
        Ok(())
    }

    fn secret(&self, certificate: &Value) -> Result<Value> {
        let spec = &certificate["spec"];
        ensure!(
            spec["issuerRef"]["kind"] == "ClusterIssuer",
            "only a ClusterIssuer can sign in every namespace: {spec}"
        );
        let names: Vec<String> = serde_json::from_value(spec["dnsNames"].clone()).context("dnsNames")?;
        let key = KeyPair::generate()?;
        let signed = CertificateParams::new(names)?.signed_by(&key, &self.ca)?;
        Ok(json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": spec["secretName"], "namespace": certificate["metadata"]["namespace"]},
            "stringData": {"ca.crt": self.ca.pem(), "tls.crt": signed.pem(), "tls.key": key.serialize_pem()},
        }))
    }

    fn inject(&self, cluster: &Cluster, webhooks: &Value) -> Result<()> {
        let from = &webhooks["metadata"]["annotations"]["cert-manager.io/inject-ca-from"];
        let (namespace, name) = from
            .as_str()
            .and_then(|from| from.split_once('/'))
            .context("the annotation names no Certificate")?;
        let certificate = cluster.get(&[KIND, name, "--namespace", namespace])?;
        let secret = certificate["spec"]["secretName"].as_str().context("a Secret's name")?;
        let secret = cluster.get(&["secret", secret, "--namespace", namespace])?;
        let all = webhooks["webhooks"].as_array().context("webhooks")?;
        let bundle = |(index, _)| {
            let path = format!("/webhooks/{index}/clientConfig/caBundle");
            json!({"op": "add", "path": path, "value": secret["data"]["ca.crt"]})
        };
        let patch: Vec<Value> = all.iter().enumerate().map(bundle).collect();
        let (name, patch) = (name_of(webhooks)?, json!(patch).to_string());
        cluster.kubectl(&[
            "patch",
            "mutatingwebhookconfiguration",
            name,
            "--type=json",
            "--patch",
            &patch,
        ])?;
        Ok(())
    }
}

/// Returns a minimal CRD that stores all fields of a Certificate.
fn crd() -> Value {
    let anything = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": KIND},
        "spec": {
            "group": "cert-manager.io", "scope": "Namespaced",
            "names": {"kind": "Certificate", "plural": "certificates", "singular": "certificate"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": anything}],
        },
    })
}
