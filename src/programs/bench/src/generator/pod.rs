//! Pods of Kubernetes, as JSON. Pods of one deployment differ only in their identity: name, uid, times and addresses.
//! Pods of different deployments also differ in their images and settings.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Map, Value, json};

/// The pods belong to this many deployments, in turn.
pub const DEPLOYMENTS: u64 = 50;

const CONTAINERS: [&str; 3] = ["app", "proxy", "logs"];

const WORDS: [&str; 32] = [
    "account", "audit", "basket", "billing", "broker", "cache", "catalog", "checkout", "config", "database", "export",
    "feature", "gateway", "image", "index", "invoice", "ledger", "login", "mail", "metrics", "order", "payment",
    "pool", "queue", "report", "retry", "search", "session", "shipping", "storage", "timeout", "tracing",
];

/// The parts of a pod that tell it from the others of its deployment.
pub struct Identity<'a> {
    /// Makes a text with this many hexadecimal digits that stays the same for the pod's life.
    pub id: &'a mut dyn FnMut(usize) -> String,
    /// Makes a text with this many decimal digits that changes with each revision.
    pub digits: &'a mut dyn FnMut(usize) -> String,
}

impl Identity<'_> {
    fn time(&mut self) -> String {
        let mut digit = || (self.digits)(1);
        format!("2026-03-14T1{}:2{}:3{}Z", digit(), digit(), digit())
    }

    fn address(&mut self) -> String {
        format!("10.244.1{}.1{}", (self.digits)(2), (self.digits)(2))
    }
}

/// Makes `count` random characters of `alphabet`.
pub fn random_text(rng: &mut ChaCha8Rng, alphabet: &[u8], count: usize) -> String {
    (0..count).map(|_| char::from(alphabet[rng.next_u32() as usize % alphabet.len()])).collect()
}

/// The hexadecimal digits.
pub const HEX: &[u8; 16] = b"0123456789abcdef";

/// A pod of deployment number `deployment`, with its status and without `managedFields`. Its three containers have
/// `variables` environment variables together.
pub fn pod(deployment: u64, variables: usize, identity: &mut Identity<'_>) -> Value {
    let rng = &mut ChaCha8Rng::seed_from_u64(deployment);
    let app = format!("{}-{}", word(rng), word(rng));
    let hash = random_text(rng, HEX, 10);
    let (mut containers, mut statuses) = (Vec::new(), Vec::new());
    for (place, name) in CONTAINERS.into_iter().enumerate() {
        let image = format!("registry.example/{app}/{name}");
        let tagged = format!("{image}:v{}.{}", rng.next_u32() % 9, rng.next_u32() % 40);
        statuses.push(json!({
            "name": name, "ready": true, "started": true, "restartCount": 0, "image": tagged,
            "imageID": format!("{image}@sha256:{}", random_text(rng, HEX, 64)),
            "containerID": format!("containerd://{}", (identity.id)(64)),
            "state": {"running": {"startedAt": identity.time()}},
        }));
        let env: Vec<_> = (place..variables).step_by(CONTAINERS.len()).map(|number| variable(rng, number)).collect();
        let probe = |path| json!({"httpGet": {"path": path, "port": 8080 + place}, "periodSeconds": 10});
        containers.push(json!({
            "name": name, "image": tagged, "env": env,
            "args": [format!("--{}={}", word(rng), word(rng)), format!("--config=/etc/{name}/{}.yaml", word(rng))],
            "ports": [{"name": name, "containerPort": 8080 + place, "protocol": "TCP"}],
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}},
            "livenessProbe": probe("/healthz"), "readinessProbe": probe("/readyz"),
            "volumeMounts": [{"name": "config", "mountPath": format!("/etc/{name}"), "readOnly": true}],
        }));
    }
    let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
        .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": identity.time()}));
    let (host, address) = (identity.address(), identity.address());
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": format!("{app}-{hash}-{}", (identity.id)(10)), "namespace": "default",
            "uid": uid(identity.id), "creationTimestamp": identity.time(),
            "labels": {"app.kubernetes.io/name": app, "pod-template-hash": hash, "team": word(rng)},
            "annotations": {"checksum/config": random_text(rng, HEX, 64), "prometheus.io/scrape": "true"},
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-{hash}"), "controller": true,
                "uid": uid(&mut |count| random_text(rng, HEX, count)),
            }],
        },
        "spec": {
            "containers": containers, "nodeName": format!("node-{}", (identity.id)(2)),
            "volumes": [{"name": "config", "configMap": {"name": app}}],
        },
        "status": {
            "phase": "Running", "conditions": conditions, "containerStatuses": statuses, "startTime": identity.time(),
            "hostIP": host, "hostIPs": [{"ip": host}], "podIP": address, "podIPs": [{"ip": address}],
        },
    })
}

/// Adds the `managedFields` that an API server would record for three managers.
pub fn add_managed_fields(pod: &mut Value, identity: &mut Identity<'_>) {
    let managers = [("kube-controller-manager", "spec"), ("network-agent", "metadata"), ("kubelet", "status")];
    let entries = managers.map(|(manager, part)| {
        json!({
            "manager": manager, "operation": "Update", "apiVersion": "v1", "time": identity.time(),
            "fieldsType": "FieldsV1", "fieldsV1": {format!("f:{part}"): fields(&pod[part])},
        })
    });
    pod["metadata"]["managedFields"] = json!(entries);
}

/// The names of the fields in `value`, in the format `FieldsV1`.
fn fields(value: &Value) -> Value {
    let named: Map<String, Value> = match value {
        Value::Object(object) => object.iter().map(|(name, inner)| (format!("f:{name}"), fields(inner))).collect(),
        Value::Array(items) => items
            .iter()
            .filter_map(|item| Some((format!("k:{{\"name\":{}}}", item.get("name")?), fields(item))))
            .collect(),
        _ => Map::new(),
    };
    named.into()
}

fn word(rng: &mut ChaCha8Rng) -> &'static str {
    WORDS[rng.next_u32() as usize % WORDS.len()]
}

fn uid(hex: &mut dyn FnMut(usize) -> String) -> String {
    [8, 4, 4, 4, 12].map(hex).join("-")
}

fn variable(rng: &mut ChaCha8Rng, number: usize) -> Value {
    let name = format!("{}_{}_{number}", word(rng), word(rng)).to_uppercase();
    let value = match rng.next_u32() % 4 {
        0 => format!("http://{}-{}.{}.svc.cluster.local:8080", word(rng), word(rng), word(rng)),
        1 => random_text(rng, HEX, 32),
        2 => format!("/var/lib/{}/{}", word(rng), word(rng)),
        _ => (rng.next_u32() % 10_000).to_string(),
    };
    json!({"name": name, "value": value})
}
