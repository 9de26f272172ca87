//! A namespace of Kubernetes is deleted. It must return with owners first, itself last, and nothing else.

use std::collections::BTreeMap;

use quorate_undelete::{
    EarlyDeletions, KeyRange, Namespace, Past as _, Plan, Rules, Teardown, UndeleteError, Wanted, Written,
};

use super::scene::Scene;
use crate::scripted::verdict::{Verdict, demand, same};

/// The objects of the namespace `shop`, each owned by the one before it.
const OBJECTS: [&str; 5] = [
    "example.com/stores/shop/z",
    "example.com/counters/shop/a",
    "deployments/shop/web",
    "replicasets/shop/web",
    "pods/shop/web",
];
/// Keys that are deleted at the same time, and only look as if they belonged to it.
const STRANGERS: [&str; 4] = ["pods/shop2/a", "pods/other/shop", "example.com/shop/a", "clusterroles/shop"];

pub async fn play(scene: &Scene) -> Verdict {
    let is_encrypted = scene.world.rng("namespace").percent(50);
    // Encryption hides all but the length.
    let value = |uid: &str, more: &str| {
        let plain = format!(r#"{{"metadata":{{"uid":"{uid}"{more}}}}}"#);
        if is_encrypted { format!("k8s:enc:{}", "x".repeat(plain.len())) } else { plain }
    };
    let change = async |name: &str, value: Option<&str>| scene.set(format!("/registry/{name}"), value).await;
    let (own, mark) = ("namespaces/shop", r#","deletionTimestamp":"now""#);
    for name in [own, "pods/shop/on-purpose"].iter().chain(&STRANGERS) {
        change(name, Some(&value(name, ""))).await?;
    }
    for (owner, name) in ["none"].iter().chain(&OBJECTS).zip(OBJECTS) {
        change(name, Some(&value(name, &format!(r#","ownerReferences":[{{"uid":"{owner}"}}]"#)))).await?;
    }
    change("pods/shop/on-purpose", None).await?;
    let (live, keys) = (&scene.live, KeyRange { key: "/".into(), end: "0".into() });
    let before = scene.present(&keys).await?;
    change(own, Some(&value(own, mark))).await?;
    for name in OBJECTS.iter().chain(&STRANGERS) {
        change(name, Some(&value(name, mark))).await?;
        change(name, None).await?;
        change(own, Some(&value(own, &format!(r#"{mark},"conditions":"{name:500}""#)))).await?;
    }
    change(own, None).await?;

    let namespace = Namespace { root: "/registry/".into(), name: "shop".into() };
    let attempt = async || {
        let teardown = namespace.teardown(live, live.span(&keys).await?).await?;
        let Teardown::At { revision, .. } = teardown else { return Err(UndeleteError::Other(format!("{teardown:?}"))) };
        let wanted = Wanted::Namespace(&namespace, revision - 1, &EarlyDeletions::default());
        let plan = Plan::make(live, live, &keys, wanted, Rules::default()).await?;
        plan.write(live, &mut Written::default()).await
    };
    Box::pin(scene.repeat(attempt)).await?;
    let (mut found, mut written_at) = (scene.present(&keys).await?, Vec::new());
    for name in OBJECTS.iter().chain([&own]) {
        let key = format!("/registry/{name}");
        let pair = found.remove(key.as_bytes()).ok_or_else(|| format!("{name} is missing"))?;
        same(name, &pair.value, &before[key.as_bytes()].value)?;
        written_at.push(pair.create_revision);
    }
    demand(written_at.is_sorted_by(|one, next| one < next), &format!("the objects were written at {written_at:?}"))?;
    same("the other keys", found, BTreeMap::new())
}
