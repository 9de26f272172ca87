//! The options of `s3://BUCKET/PREFIX?OPTION=VALUE&…`.
//!
//! An option that is not given is taken from AWS's variables. Keys are never searched for: no file is read unless an option or
//! a variable asks for it, and no metadata service.

use std::fmt;
use std::net::IpAddr;

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use quorate_types::Quoted;
use rusty_s3::{Bucket, UrlStyle};

use crate::keys::Keys;

/// A prefix in a bucket, and how to reach it.
#[derive(Clone, Debug)]
pub struct S3Location {
    /// What the operator has written after `s3://`.
    pub(super) text: String,
    bucket: String,
    /// Empty, or with a slash at its end.
    pub(crate) prefix: String,
    /// Empty for AWS.
    endpoint: String,
    region: String,
    /// Whether the bucket is a part of the host's name; `None` for the default.
    is_in_host: Option<bool>,
    pub(crate) ca_file: String,
    pub(crate) keys_file: String,
    /// The profile in `keys_file`; empty for the default.
    pub(crate) profile: String,
    /// `None` if they are in `keys_file`.
    pub(crate) keys: Option<Keys>,
    pub(crate) proxy: Option<Intercept>,
    /// Gives the keys, if neither variables nor a file do.
    pub(crate) web_identity: Option<Box<WebIdentity>>,
}

/// A role that is assumed with a token from a file, as on EKS.
#[derive(Clone, Debug)]
pub(crate) struct WebIdentity {
    pub token_file: String,
    pub role: String,
    pub session: String,
    /// The URL of the token service.
    pub endpoint: String,
    pub proxy: Option<Intercept>,
}

impl S3Location {
    pub(super) fn parse(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let (path, options) = text.split_once('?').unwrap_or((text, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.is_empty() || !bucket.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter)) {
            return Err("s3:// must be followed by a bucket's name; a server goes into ?endpoint=URL".to_owned());
        }
        let folders = || prefix.split('/').filter(|folder| !folder.is_empty());
        if folders().any(|folder| matches!(folder, "." | "..")) {
            return Err("the prefix in a bucket must not contain . or .. as a folder".to_owned());
        }
        let first_of = |names: &[&str]| names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()));
        let mut location = Self {
            text: text.to_owned(),
            bucket: bucket.to_owned(),
            prefix: folders().flat_map(|folder| [folder, "/"]).collect(),
            endpoint: first_of(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]).unwrap_or_default(),
            region: first_of(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned()),
            is_in_host: None,
            ca_file: first_of(&["AWS_CA_BUNDLE"]).unwrap_or_default(),
            keys_file: String::new(),
            profile: String::new(),
            keys: None,
            proxy: None,
            web_identity: None,
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=').unwrap_or((option, "")) {
                // An empty variable in a script must not send the data to AWS.
                (name @ ("endpoint" | "region" | "cacert" | "keys" | "profile"), "") => {
                    return Err(format!("the archive's option {name} is empty"));
                }
                ("endpoint", url) => url.clone_into(&mut location.endpoint),
                ("region", region) => region.clone_into(&mut location.region),
                ("cacert", file) => file.clone_into(&mut location.ca_file),
                ("keys", file) => file.clone_into(&mut location.keys_file),
                ("profile", name) => name.clone_into(&mut location.profile),
                ("style", style @ ("path" | "host")) => location.is_in_host = Some(style == "host"),
                (name, _) => {
                    let known =
                        "endpoint=URL, region=NAME, keys=FILE, profile=NAME, cacert=FILE, style=path and style=host";
                    return Err(format!("the archive's option {} is none of {known}", Quoted(name)));
                }
            }
        }
        let proxy_to = |url: &str| -> Result<_, String> {
            let server = url.parse::<http::Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
            let server = server.ok_or("an endpoint must be like https://HOST:PORT")?;
            let is_proxied = server.scheme_str() == Some("https")
                && !is_direct(&server, &first_of(&["NO_PROXY", "no_proxy"]).unwrap_or_default());
            let Some(proxy) = first_of(&["HTTPS_PROXY", "https_proxy"]).filter(|_| is_proxied) else { return Ok(None) };
            let proxy = Matcher::builder().https(proxy).build().intercept(&server);
            let proxy = proxy.filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https")));
            Ok(Some(proxy.ok_or("HTTPS_PROXY must be like http://HOST:PORT")?))
        };
        location.proxy = proxy_to(location.bucket()?.base_url().as_str())?;
        // As in AWS's tools, keys in variables come before AWS_PROFILE.
        if location.keys_file.is_empty() && location.profile.is_empty() {
            location.keys = Keys::of(variable);
        }
        if location.profile.is_empty() {
            location.profile = first_of(&["AWS_PROFILE"]).unwrap_or_default();
        }
        if location.keys_file.is_empty() && location.keys.is_none() {
            let at_home = first_of(&["HOME"]).filter(|_| !location.profile.is_empty());
            let file = first_of(&["AWS_SHARED_CREDENTIALS_FILE"]).or(at_home.map(|home| home + "/.aws/credentials"));
            if let Some(token_file) = first_of(&["AWS_WEB_IDENTITY_TOKEN_FILE"]).filter(|_| file.is_none()) {
                let role = first_of(&["AWS_ROLE_ARN"]).ok_or("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?;
                let session = first_of(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| "quorate".to_owned());
                // The token for another server must not go to AWS.
                let of_aws = (location.endpoint.is_empty()
                    || location.endpoint.trim_end_matches('/').ends_with(".amazonaws.com"))
                .then(|| format!("https://sts.{}.amazonaws.com", location.region));
                let endpoint = first_of(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]).or(of_aws);
                let endpoint =
                    endpoint.ok_or("a web identity for a server other than AWS needs AWS_ENDPOINT_URL_STS")?;
                location.web_identity =
                    Some(Box::new(WebIdentity { proxy: proxy_to(&endpoint)?, token_file, role, session, endpoint }));
                return Ok(location);
            }
            let missing = "S3 needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add the option keys=FILE";
            location.keys_file = file.ok_or(missing)?;
        }
        Ok(location)
    }

    pub(crate) fn bucket(&self) -> Result<Bucket, String> {
        if !self.region.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter)) {
            return Err(format!("{} is no name of a region", Quoted(&self.region)));
        }
        let (endpoint, is_in_host) = match self.endpoint.as_str() {
            // AWS's certificates are not valid for buckets with dots.
            "" => (format!("https://s3.{}.amazonaws.com", self.region), !self.bucket.contains('.')),
            given => (given.to_owned(), false),
        };
        let style = if self.is_in_host.unwrap_or(is_in_host) { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let invalid = |why: &dyn fmt::Display| format!("the archive's endpoint must be like https://HOST:PORT ({why})");
        let endpoint = endpoint.parse().map_err(|why| invalid(&why))?;
        Bucket::new(endpoint, style, self.bucket.clone(), self.region.clone()).map_err(|why| invalid(&why))
    }
}

/// True if the HTTPS `server` is reached without a proxy, by the rules of Go's `golang.org/x/net/http/httpproxy`.
fn is_direct(server: &http::Uri, no_proxy: &str) -> bool {
    let ip_of = |text: &str| text.trim_matches(['[', ']']).parse().ok().map(|ip: IpAddr| ip.to_canonical());
    let host = server.host().unwrap_or_default().to_ascii_lowercase();
    let (ip, port) = (ip_of(&host), server.port_u16().unwrap_or(443).to_string());
    let matches = |entry: &str| {
        if let Some((network, bits)) = entry.split_once('/') {
            let common_bits = match (ip, ip_of(network)) {
                (Some(IpAddr::V4(ip)), Some(IpAddr::V4(network))) => (ip.to_bits() ^ network.to_bits()).leading_zeros(),
                (Some(IpAddr::V6(ip)), Some(IpAddr::V6(network))) => (ip.to_bits() ^ network.to_bits()).leading_zeros(),
                _ => return false,
            };
            return bits.parse().is_ok_and(|bits: u32| bits <= common_bits);
        }
        let (name, only_port) = entry.rsplit_once(':').filter(|_| ip_of(entry).is_none()).unwrap_or((entry, ""));
        let is_named = match name.strip_prefix("*.").or(name.strip_prefix('.')) {
            _ if ip.is_some() => ip == ip_of(name),
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
        };
        entry == "*" || (is_named && (only_port.is_empty() || only_port == port))
    };
    host == "localhost"
        || ip.is_some_and(|ip| ip.is_loopback())
        || no_proxy.to_ascii_lowercase().split(',').map(str::trim).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Location;

    fn parsed(text: &str) -> Result<String, String> {
        let Location::S3(location) =
            Location::parse(text, &|name| name.contains("KEY").then(|| format!("secret {name}")))?
        else {
            return Ok("a directory".to_owned());
        };
        assert!(!format!("{location:?}").contains("secret"));
        Ok(location.bucket()?.object_url(&format!("{}x", location.prefix)).into())
    }

    #[test]
    fn a_location_names_server_bucket_and_prefix() {
        for (text, url) in [
            ("backups/etcd", "a directory"),
            ("s3://b/p//q/?region=eu-west-1", "https://b.s3.eu-west-1.amazonaws.com/p/q/x"),
            ("s3://b?endpoint=http://127.0.0.1:9000", "http://127.0.0.1:9000/b/x"),
            ("s3://b/p?endpoint=https://s3.test&style=host", "https://b.s3.test/p/x"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(url));
        }
        for wrong in ["", "gs://b", "s3://", "s3://id:key@b", "s3://b?endpoint=", "s3://b?endpoint=h:1", "s3://b?x=1"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
        for no_folder in ["s3:/b/x", "s3:b/x", "S3:b", "s3//b", "gs:/b", "b/x?endpoint=http:h"] {
            assert!(parsed(no_folder).is_err(), "{no_folder}");
        }
        assert!(Location::parse("s3://b", &|_| None).unwrap_err().contains("AWS_ACCESS_KEY_ID"));
    }

    #[test]
    fn variables_count_where_no_option_is_given() {
        let with = |text: &str, variables: &[(&str, &str)]| {
            let variable = |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.to_owned());
            S3Location::parse(text, &variable)
        };
        let server =
            [("AWS_REGION", "r"), ("AWS_ENDPOINT_URL", "https://s3.test"), ("HTTPS_PROXY", "u:secret@p.test:1")];
        let taken = with("b?keys=k", &server).unwrap();
        assert!(!format!("{taken:?}").contains("secret"));
        assert_eq!((&*taken.region, &*taken.endpoint), ("r", "https://s3.test"));
        assert_eq!(taken.proxy.unwrap().uri(), "http://p.test:1");
        let given = with("b?keys=k&region=g&endpoint=http://g.test", &server).unwrap();
        assert_eq!((&*given.region, &*given.endpoint, given.proxy.is_none()), ("g", "http://g.test", true));
        assert!(with("b?keys=k", &[server[1], server[2], ("no_proxy", "x,.test")]).unwrap().proxy.is_none());
        assert!(with("b?keys=k", &[("HTTPS_PROXY", "socks5://p.test")]).is_err());

        assert!(with("b", &[("HOME", "/h")]).is_err());
        let named = with("b", &[("HOME", "/h"), ("AWS_PROFILE", "backup")]).unwrap();
        assert_eq!((&*named.keys_file, &*named.profile), ("/h/.aws/credentials", "backup"));
    }

    #[test]
    fn a_web_identity_is_the_last_choice_and_goes_only_to_its_own_service() {
        let service = |text: &str, more: (&str, &str)| {
            let variables = [more, ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"), ("AWS_ROLE_ARN", "role")];
            let variable = |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.to_owned());
            S3Location::parse(text, &variable)
                .map(|location| location.web_identity.map(|its| its.endpoint).unwrap_or_default())
        };
        assert_eq!(service("b", ("AWS_REGION", "r")).unwrap(), "https://sts.r.amazonaws.com");
        assert_eq!(service("b", ("AWS_ENDPOINT_URL_STS", "http://sts.test")).unwrap(), "http://sts.test");
        assert_eq!(service("b", ("AWS_SHARED_CREDENTIALS_FILE", "/keys")).unwrap(), "");
        assert!(service("b", ("AWS_ROLE_ARN", "")).unwrap_err().contains("AWS_ROLE_ARN"));
        assert!(service("b?endpoint=http://s3.test", ("", "")).unwrap_err().contains("AWS_ENDPOINT_URL_STS"));
    }

    #[test]
    fn no_proxy_follows_the_rules_of_go() {
        let is_proxied = |server: &str, no_proxy: &str| {
            let variable = |name: &str| match name {
                "HTTPS_PROXY" => Some("p.test:1".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            S3Location::parse(&format!("b?keys=k&endpoint=https://{server}"), &variable).unwrap().proxy.is_some()
        };
        for (server, matching, others) in [
            ("s3.a.test", "*|a.test|.a.test|*.a.test|x, S3.A.test |a.test:443", "|3.a.test|.s3.a.test|a.test:1|:443"),
            ("192.0.2.7:9000", "*|192.0.2.7|192.0.2.7:9000|192.0.2.0/24", "2.7|192.0.2.7:1|192.0.2.0/30|::/0"),
            ("[2001:db8::1]", "2001:db8::1|[2001:db8::1]:443|2001:db8::/32", "[2001:db8::1]:1|2001:db8::1/129"),
        ] {
            matching.split('|').for_each(|entry| assert!(!is_proxied(server, entry), "{server} {entry}"));
            others.split('|').for_each(|entry| assert!(is_proxied(server, entry), "{server} {entry}"));
        }
        assert_eq!(["localhost", "127.0.0.2", "[::1]"].map(|server| is_proxied(server, "")), [false; 3]);
    }
}
