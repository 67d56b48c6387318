//! The Kubernetes Secrets of a release of the Helm chart.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ROOT;
use super::authority::Leaf;
use super::output::{Output, quoted};
use crate::config::is_host_name;

pub(super) const TLS_FILE: &str = "secrets/tls.json";
/// The length to which the chart shortens the name of its objects.
const NAME_LENGTH_MAX: usize = 52;

#[derive(Serialize, Deserialize)]
pub(super) struct Release {
    name: String,
    namespace: String,
    cluster_domain: String,
}

/// Parses a name that Kubernetes accepts.
pub(super) fn name(text: &str) -> Result<String, &'static str> {
    let is_valid = is_host_name(text) && text == text.to_ascii_lowercase();
    let rule = "a name has small letters, digits, `-` and `.`";
    is_valid.then(|| text.to_owned()).ok_or(rule)
}

impl Release {
    pub(super) fn new(name: &str, namespace: &str, cluster_domain: &str) -> Self {
        Self {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            cluster_domain: cluster_domain.to_owned(),
        }
    }

    /// The name of the chart's objects, as its template `biplane.name` derives it.
    fn object_name(&self) -> String {
        let suffix = if self.name.contains("biplane") {
            ""
        } else {
            "-biplane"
        };
        let name = format!("{}{suffix}", self.name).replace('.', "-");
        let name = String::from_iter(name.chars().take(NAME_LENGTH_MAX));
        name.strip_suffix('-').unwrap_or(&name).to_owned()
    }

    /// The names of the Services, in each form that a pod can resolve, and those of all pods.
    pub(super) fn host_names(&self) -> Vec<String> {
        let (name, namespace, domain) = (self.object_name(), &self.namespace, &self.cluster_domain);
        let mut names = vec![format!("*.{name}-headless.{namespace}.svc.{domain}")];
        for service in ["", "-headless", "-front"].map(|suffix| format!("{name}{suffix}")) {
            names.extend([
                format!("{service}.{namespace}.svc.{domain}"),
                format!("{service}.{namespace}.svc"),
                format!("{service}.{namespace}"),
                service,
            ]);
        }
        names
    }

    fn secret(&self, suffix: &str, kind: &str, data: Value) -> String {
        let name = format!("{}-{suffix}", self.object_name());
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": kind,
            "metadata": { "name": name, "namespace": self.namespace },
            "stringData": data,
        });
        format!("{secret:#}\n")
    }

    pub(super) fn add_certificate(&self, output: &mut Output, leaf: &Leaf, authority: &str) {
        let data = json!({ "tls.crt": leaf.certificate, "tls.key": leaf.key, "ca.crt": authority });
        output.add(TLS_FILE, self.secret("tls", "kubernetes.io/tls", data));
    }

    pub(super) fn add_login(&self, output: &mut Output, password: &str, shared_secret: &str) {
        let data = json!({
            "root-username": ROOT, "root-password": password, "shared-secret": shared_secret,
        });
        output.add("secrets/auth.json", self.secret("auth", "Opaque", data));
        let name = self.object_name();
        output.say("Create the Secrets, and install the chart with your image:");
        output.command(format!(
            "kubectl apply -f {}",
            quoted(&output.shown("secrets"))
        ));
        output.command(format!(
            "helm install {} deploy/helm/biplane --namespace {} --set image.repository=IMAGE \
             --set auth.existingSecret={name}-auth,tls.existingSecret={name}-tls,tls.caKey=ca.crt \
             --set clusterDomain={}",
            self.name, self.namespace, self.cluster_domain
        ));
    }
}
