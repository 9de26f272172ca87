//! Shortens a key to the prefix under which it is counted, and knows how Kubernetes names its keys.

use super::tally::KEY_BYTES_MAX;

/// The defaults of `kube-apiserver --etcd-prefix`, in Kubernetes and in OpenShift.
const KUBERNETES_ROOTS: [&[u8]; 2] = [b"/registry/", b"/kubernetes.io/"];

/// Which keys a viewer wants to see, and in how much detail.
#[derive(Clone, Debug)]
pub struct Grouping {
    /// Only keys that begin with this are counted.
    pub below: Vec<u8>,
    /// How many directories after `below` a prefix has. At least 1.
    pub depth: usize,
}

impl Grouping {
    /// The first directories of `key`, or the key itself if it has none. `None` if the key is not counted.
    pub fn prefix_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if !key.starts_with(&self.below) {
            return None;
        }
        let (start, depth) = match split_group(key) {
            // The resource and the namespace.
            Some((_, rest)) => (self.below.len().max(key.len() - rest.len()), self.depth.max(2)),
            None => (self.below.len(), self.depth),
        };
        // A slash at the start ends no directory.
        let slashes = (start + 1..key.len()).filter(|at| key[*at] == b'/');
        Some(slashes.take(depth).last().map_or(key, |at| &key[..=at]))
    }
}

/// For a key of Kubernetes: the directory before the resource, which may be empty, and the key from the resource on.
fn split_group(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let path = KUBERNETES_ROOTS.iter().find_map(|root| key.strip_prefix(*root))?;
    Some(match directory(path) {
        Some((group, rest)) if group.contains(&b'.') || group == b"services" => (group, rest),
        _ => (&[], path),
    })
}

/// Splits at the first slash.
fn directory(path: &[u8]) -> Option<(&[u8], &[u8])> {
    path.iter().position(|byte| *byte == b'/').map(|at| (&path[..at], &path[at + 1..]))
}

/// The resource of a prefix as kubectl names it, and its namespace if it has one. `None` for other keys.
pub fn kubernetes(prefix: &[u8]) -> Option<(String, Option<String>)> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (group, path) = split_group(prefix)?;
    let (resource, rest) = directory(path).unwrap_or((path, &[]));
    let resource = match (group, resource) {
        // kube-apiserver reads the first to check its store.
        (b"", b"health") | (_, b"") => return None,
        (b"", b"minions") => "nodes".to_owned(),
        (b"", b"controllers") => "replicationcontrollers".to_owned(),
        (b"", b"ingress") => "ingresses".to_owned(),
        (b"services", b"specs") => "services".to_owned(),
        (b"" | b"services", _) => text(resource),
        _ => format!("{}.{}", text(resource), text(group)),
    };
    Some((resource, directory(rest).map(|(namespace, _)| text(namespace))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix<'a>(below: &str, depth: usize, key: &'a str) -> Option<&'a str> {
        Grouping { below: below.into(), depth }.prefix_of(key.as_bytes()).map(|prefix| str::from_utf8(prefix).unwrap())
    }

    #[test]
    fn a_prefix_has_the_first_directories_or_is_the_key() {
        for (below, depth, key, wanted) in [
            ("", 2, "/a/b/c/d", Some("/a/b/")),
            ("", 1, "/a/b/c/d", Some("/a/")),
            ("", 2, "a/b", Some("a/")),
            ("", 2, "/config", Some("/config")),
            ("", 2, "", Some("")),
            ("/a/", 1, "/a/b/c/d", Some("/a/b/")),
            ("/a/", 2, "/a/b", Some("/a/b")),
            ("/a/", 2, "/a/", Some("/a/")),
            ("/a/", 2, "/b/c", None),
        ] {
            assert_eq!(prefix(below, depth, key), wanted, "{key} below {below}");
        }
        assert_eq!(prefix("", 2, &"k".repeat(5000)).unwrap().len(), KEY_BYTES_MAX);
    }

    #[test]
    fn keys_of_kubernetes_keep_their_resource_and_namespace() {
        for (key, resource, namespace) in [
            ("/registry/pods/shop/web-1", "pods", Some("shop")),
            ("/registry/pods/", "pods", None),
            ("/registry/pods", "pods", None),
            ("/registry/minions/node-1", "nodes", None),
            ("/registry/services/specs/shop/web", "services", Some("shop")),
            ("/registry/services/endpoints/shop/web", "endpoints", Some("shop")),
            ("/registry/example.com/widgets/shop/w", "widgets.example.com", Some("shop")),
            ("/kubernetes.io/example.com/widgets", "widgets.example.com", None),
        ] {
            let found = kubernetes(prefix("", 1, key).unwrap().as_bytes());
            assert_eq!(found, Some((resource.to_owned(), namespace.map(str::to_owned))), "{key}");
        }
        for other in ["/registry/", "/registry/health", "compact_rev_key"] {
            assert_eq!(kubernetes(other.as_bytes()), None, "{other}");
        }
    }
}
