//! A client for the few calls to the Kubernetes API that the controller makes, with the credentials of
//! its pod's service account.

use std::path::Path;
use std::time::Duration;

use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::Value;

use crate::exit::Failure;

/// The directory in which Kubernetes mounts the service account's token, CA certificate and namespace.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const TIMEOUT: Duration = Duration::from_secs(15);

/// A kind of object in the API.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resource {
    ConfigMaps,
    Pods,
    StatefulSets,
    VolumeClaims,
}

impl Resource {
    const fn group_and_name(self) -> (&'static str, &'static str) {
        match self {
            Self::ConfigMaps => ("api/v1", "configmaps"),
            Self::Pods => ("api/v1", "pods"),
            Self::StatefulSets => ("apis/apps/v1", "statefulsets"),
            Self::VolumeClaims => ("api/v1", "persistentvolumeclaims"),
        }
    }
}

/// A connection to the API server, for the objects in the pod's own namespace.
pub(super) struct KubernetesApi {
    client: Client,
    server: String,
    namespace: String,
}

impl KubernetesApi {
    pub(super) fn from_pod_environment() -> Result<Self, Failure> {
        let variable = |name| {
            std::env::var(name).map_err(|_unset| {
                Failure::usage(format!(
                    "{name} is not set: this command runs only in a pod of the Helm chart (see docs/operations/kubernetes.md)"
                ))
            })
        };
        let (host, port) = (
            variable("KUBERNETES_SERVICE_HOST")?,
            variable("KUBERNETES_SERVICE_PORT")?,
        );
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        // This fails only if the same provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let roots = Certificate::from_pem_bundle(read_account_file("ca.crt")?.as_bytes());
        let builder = Client::builder().timeout(TIMEOUT).no_proxy();
        let client = roots.and_then(|roots| builder.tls_certs_only(roots).build());
        Ok(Self {
            client: client.map_err(|error| {
                Failure::other(format!(
                    "cannot load the API server's CA certificate: {error}"
                ))
            })?,
            server: format!("https://{host}:{port}"),
            namespace: read_account_file("namespace")?,
        })
    }

    /// Returns the objects that match the label selector.
    pub(super) async fn list(
        &self,
        resource: Resource,
        selector: &str,
    ) -> Result<Vec<Value>, Failure> {
        let query = format!("?labelSelector={}", selector.replace('=', "%3D"));
        let list = self.call(Method::GET, resource, &query, None).await?;
        let items = list.as_ref().and_then(|list| list["items"].as_array());
        items.cloned().ok_or_else(|| {
            Failure::other(format!(
                "the Kubernetes API returned no list of {resource:?}"
            ))
        })
    }

    /// Sends a request for the path or query `suffix` under a resource. Returns `None` if the object does
    /// not exist.
    pub(super) async fn call(
        &self,
        method: Method,
        resource: Resource,
        suffix: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, Failure> {
        let (group, name) = resource.group_and_name();
        let failed = |detail: &str| {
            Failure::other(format!(
                "Kubernetes API: {method} {name}{suffix} failed: {detail}"
            ))
        };
        let url = format!(
            "{}/{group}/namespaces/{}/{name}{suffix}",
            self.server, self.namespace
        );
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        // Kubernetes replaces the token before it expires.
        let request = self
            .client
            .request(method.clone(), url)
            .bearer_auth(read_account_file("token")?);
        let request = request
            .header("content-type", content_type)
            .body(body.map(|body| body.to_string()).unwrap_or_default());
        let response = request
            .send()
            .await
            .map_err(|error| failed(&describe(&error)))?;
        let status = response.status();
        let bytes = response
            .bytes()
            .await
            .map_err(|error| failed(&describe(&error)))?;
        let object: Value = serde_json::from_slice(&bytes)
            .map_err(|error| failed(&format!("{status}: {error}")))?;
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            _ if status.is_success() => Ok(Some(object)),
            _ => Err(failed(
                object["message"].as_str().unwrap_or(status.as_str()),
            )),
        }
    }
}

fn read_account_file(name: &str) -> Result<String, Failure> {
    let path = Path::new(ACCOUNT_DIR).join(name);
    let text = std::fs::read_to_string(&path).map(|text| text.trim().to_owned());
    text.map_err(|error| Failure::other(format!("cannot read {}: {error}", path.display())))
}

fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
