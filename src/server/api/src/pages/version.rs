//! The versions that `/version` reports: those of this server, of the cluster, and of the stored data.
//!
//! `router` serves the page. `maintenance` and `snapshot` report the version of the stored data, too.

/// The body of `/version`. The cluster has no version until its first leader has proposed one.
pub fn version_json(server: &str, cluster: Option<&str>) -> String {
    let storage = storage_version(cluster).unwrap_or("unknown");
    let cluster = cluster.unwrap_or("not_decided");
    format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#)
}

/// The version of the stored data. It follows the cluster version.
///
/// etcd stores it only since 3.6, and reports 3.5.0 for older cluster versions. This also applies while a new cluster
/// has version 3.0 because not all members have responded yet.
pub fn storage_version(cluster: Option<&str>) -> Option<&str> {
    let is_noted = |version: &str| version.split('.').nth(1).and_then(|minor| minor.parse().ok()) >= Some(6_u64);
    cluster.map(|version| if is_noted(version) { version } else { "3.5.0" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_page_has_etcds_json() {
        assert_eq!(
            version_json("3.7.1", Some("3.7.0")),
            r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}"#
        );
        assert_eq!(
            version_json("3.7.1", Some("3.0.0")),
            r#"{"etcdserver":"3.7.1","etcdcluster":"3.0.0","storage":"3.5.0"}"#
        );
        assert_eq!(storage_version(Some("3.6.0")), Some("3.6.0"));
        assert_eq!(
            version_json("3.7.1", None),
            r#"{"etcdserver":"3.7.1","etcdcluster":"not_decided","storage":"unknown"}"#
        );
    }
}
