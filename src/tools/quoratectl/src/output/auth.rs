//! Formats responses about users, roles and authentication, for the commands `user`, `role` and `auth`.

use prost::Message;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
};

use super::json::json;
use super::{Fields, Printable, to_json};
use crate::text::{prefix_end, quoted};

/// The role that may do everything.
const ROOT: &str = "root";

/// A user's roles.
#[derive(Clone, Debug)]
pub struct UserOutput {
    /// The user's name.
    pub name: String,
    /// The response.
    pub response: AuthUserGetResponse,
}

/// A role's permissions.
#[derive(Clone, Debug)]
pub struct RoleOutput {
    /// The role's name.
    pub name: String,
    /// The response.
    pub response: AuthRoleGetResponse,
}

fn lines(names: &[String]) -> Vec<u8> {
    names.iter().map(|name| name.clone() + "\n").collect::<String>().into_bytes()
}

impl Printable for UserOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        let roles: String = self.response.roles.iter().map(|role| format!(" {role}")).collect();
        format!("User: {}\nRoles:{roles}\n", self.name).into_bytes()
    }

    fn json(&self, _: bool) -> String {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Printable for AuthUserListResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        lines(&self.users)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for AuthRoleListResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        lines(&self.roles)
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        let names: Vec<String> = self.roles.iter().map(|role| quoted(role.as_bytes())).collect();
        fields.list("Roles", &names);
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for RoleOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        let mut text = format!("Role {}\n", self.name).into_bytes();
        for (heading, wanted) in [("KV Read:\n", Type::Read), ("KV Write:\n", Type::Write)] {
            text.extend(heading.as_bytes());
            if self.name == ROOT && self.response.perm.is_empty() {
                text.extend(b"\t[, <open ended>\n");
            }
            let allowed = |permission: &&Permission| {
                permission.perm_type == wanted as i32 || permission.perm_type == Type::Readwrite as i32
            };
            self.response.perm.iter().filter(allowed).for_each(|permission| add_range(&mut text, permission));
        }
        text
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.response.header.as_ref(), hex);
        for permission in &self.response.perm {
            // etcdctl prints two blanks before this value.
            fields.value("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            fields.text("Key", &permission.key);
            fields.text("RangeEnd", &permission.range_end);
        }
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// Adds the keys of a permission: one key, or a range with the prefix that it covers.
fn add_range(text: &mut Vec<u8>, Permission { key, range_end, .. }: &Permission) {
    text.push(b'\t');
    if range_end.is_empty() {
        text.extend(key);
    } else {
        text.extend([b"[", &key[..], b", "].concat());
        text.extend(if range_end[..] == [0] { b"<open ended>".to_vec() } else { [&range_end[..], b")"].concat() });
        if !key.is_empty() && prefix_end(key) == range_end[..] {
            text.extend([b" (prefix ", &key[..], b")"].concat());
        }
    }
    text.push(b'\n');
}

impl Printable for AuthStatusResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        let AuthStatusResponse { enabled, auth_revision, .. } = *self;
        format!("Authentication Status: {enabled}\nAuthRevision: {auth_revision}\n").into_bytes()
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

json! {
    AuthStatusResponse { header "header" enabled "enabled" auth_revision "authRevision" }
    AuthUserGetResponse { header "header" roles "roles" }
    AuthUserListResponse { header "header" users "users" }
    AuthRoleListResponse { header "header" roles "roles" }
    AuthRoleGetResponse { header "header" perm "perm" }
    Permission { perm_type "permType" key "key" range_end "range_end" }
}
