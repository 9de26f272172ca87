//! Lists the gRPC methods that this server has, for dispatch, the JSON gateway, reflection and the metrics. Calls of
//! all others get `Unimplemented`.

/// How many messages a call has in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// One request and one response.
    Unary,
    /// One request and many responses.
    ServerStream,
    /// Many requests and many responses, at any time.
    BidiStream,
}

impl CallKind {
    /// The name of this kind in the metrics.
    pub const fn label(self) -> &'static str {
        match self {
            CallKind::Unary => "unary",
            CallKind::ServerStream => "server_stream",
            CallKind::BidiStream => "bidi_stream",
        }
    }
}

macro_rules! methods {
    ($($variant:ident $service:literal $name:literal $kind:ident;)*) => {
        /// A gRPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $(#[doc = concat!($service, "/", $name)] $variant,)*
        }

        impl Method {
            /// All methods. The index of each is its number, `method as usize`.
            pub const ALL: &[Method] = &[$(Method::$variant,)*];

            /// The method that is called at an HTTP path. `None` if this server has no such method.
            #[inline]
            pub fn from_path(path: &str) -> Option<Method> {
                match path {
                    $(concat!("/", $service, "/", $name) => Some(Method::$variant),)*
                    _ => None,
                }
            }

            /// The name of the method's service with its package, such as `etcdserverpb.KV`.
            pub const fn service(self) -> &'static str {
                match self {
                    $(Method::$variant => $service,)*
                }
            }

            /// The name of the method within its service, such as `Range`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Method::$variant => $name,)*
                }
            }

            /// The HTTP path at which the method is called, such as `/etcdserverpb.KV/Range`.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Method::$variant => concat!("/", $service, "/", $name),)*
                }
            }

            /// How many messages a call of the method has in each direction.
            pub const fn kind(self) -> CallKind {
                match self {
                    $(Method::$variant => CallKind::$kind,)*
                }
            }
        }
    };
}

methods! {
    Range "etcdserverpb.KV" "Range" Unary;
    RangeStream "etcdserverpb.KV" "RangeStream" ServerStream;
    Put "etcdserverpb.KV" "Put" Unary;
    DeleteRange "etcdserverpb.KV" "DeleteRange" Unary;
    Txn "etcdserverpb.KV" "Txn" Unary;
    Compact "etcdserverpb.KV" "Compact" Unary;
    Watch "etcdserverpb.Watch" "Watch" BidiStream;
    LeaseGrant "etcdserverpb.Lease" "LeaseGrant" Unary;
    LeaseRevoke "etcdserverpb.Lease" "LeaseRevoke" Unary;
    LeaseKeepAlive "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream;
    LeaseTimeToLive "etcdserverpb.Lease" "LeaseTimeToLive" Unary;
    LeaseLeases "etcdserverpb.Lease" "LeaseLeases" Unary;
    MemberAdd "etcdserverpb.Cluster" "MemberAdd" Unary;
    MemberRemove "etcdserverpb.Cluster" "MemberRemove" Unary;
    MemberUpdate "etcdserverpb.Cluster" "MemberUpdate" Unary;
    MemberList "etcdserverpb.Cluster" "MemberList" Unary;
    MemberPromote "etcdserverpb.Cluster" "MemberPromote" Unary;
    Alarm "etcdserverpb.Maintenance" "Alarm" Unary;
    Status "etcdserverpb.Maintenance" "Status" Unary;
    MoveLeader "etcdserverpb.Maintenance" "MoveLeader" Unary;
    HashKv "etcdserverpb.Maintenance" "HashKV" Unary;
    Hash "etcdserverpb.Maintenance" "Hash" Unary;
    Snapshot "etcdserverpb.Maintenance" "Snapshot" ServerStream;
    Defragment "etcdserverpb.Maintenance" "Defragment" Unary;
    Downgrade "etcdserverpb.Maintenance" "Downgrade" Unary;
    AuthEnable "etcdserverpb.Auth" "AuthEnable" Unary;
    AuthDisable "etcdserverpb.Auth" "AuthDisable" Unary;
    AuthStatus "etcdserverpb.Auth" "AuthStatus" Unary;
    Authenticate "etcdserverpb.Auth" "Authenticate" Unary;
    UserAdd "etcdserverpb.Auth" "UserAdd" Unary;
    UserGet "etcdserverpb.Auth" "UserGet" Unary;
    UserList "etcdserverpb.Auth" "UserList" Unary;
    UserDelete "etcdserverpb.Auth" "UserDelete" Unary;
    UserChangePassword "etcdserverpb.Auth" "UserChangePassword" Unary;
    UserGrantRole "etcdserverpb.Auth" "UserGrantRole" Unary;
    UserRevokeRole "etcdserverpb.Auth" "UserRevokeRole" Unary;
    RoleAdd "etcdserverpb.Auth" "RoleAdd" Unary;
    RoleGet "etcdserverpb.Auth" "RoleGet" Unary;
    RoleList "etcdserverpb.Auth" "RoleList" Unary;
    RoleDelete "etcdserverpb.Auth" "RoleDelete" Unary;
    RoleGrantPermission "etcdserverpb.Auth" "RoleGrantPermission" Unary;
    RoleRevokePermission "etcdserverpb.Auth" "RoleRevokePermission" Unary;
    Lock "v3lockpb.Lock" "Lock" Unary;
    Unlock "v3lockpb.Lock" "Unlock" Unary;
    Campaign "v3electionpb.Election" "Campaign" Unary;
    Proclaim "v3electionpb.Election" "Proclaim" Unary;
    Leader "v3electionpb.Election" "Leader" Unary;
    Observe "v3electionpb.Election" "Observe" ServerStream;
    Resign "v3electionpb.Election" "Resign" Unary;
    HealthCheck "grpc.health.v1.Health" "Check" Unary;
    HealthList "grpc.health.v1.Health" "List" Unary;
    HealthWatch "grpc.health.v1.Health" "Watch" ServerStream;
    Reflection "grpc.reflection.v1.ServerReflection" "ServerReflectionInfo" BidiStream;
    ReflectionAlpha "grpc.reflection.v1alpha.ServerReflection" "ServerReflectionInfo" BidiStream;
}

impl Method {
    /// True if calls of the method propose an entry to the log and wait until it is applied. False for locks and
    /// elections, although their handlers call methods that propose.
    #[inline]
    pub fn proposes(self) -> bool {
        let writes_keys_or_members = matches!(
            self,
            Method::Put
                | Method::DeleteRange
                | Method::Txn
                | Method::Compact
                | Method::LeaseGrant
                | Method::LeaseRevoke
                | Method::MemberAdd
                | Method::MemberRemove
                | Method::MemberUpdate
                | Method::MemberPromote
                | Method::Alarm
                | Method::Downgrade
        );
        // Reads of users and roles go through the log, too.
        writes_keys_or_members || self.service() == "etcdserverpb.Auth"
    }
}

/// True if this server has a method of `service`.
pub fn knows_service(service: &str) -> bool {
    Method::ALL.iter().any(|method| method.service() == service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_to_their_methods() {
        for (number, method) in Method::ALL.iter().enumerate() {
            assert_eq!(*method as usize, number);
            assert_eq!(method.path(), format!("/{}/{}", method.service(), method.name()));
            assert_eq!(Method::from_path(method.path()), Some(*method));
            assert!(knows_service(method.service()));
        }
        assert_eq!(Method::from_path("/etcdserverpb.KV/range"), None);
        assert_eq!(Method::from_path("etcdserverpb.KV/Range"), None);
        assert!(!knows_service("etcdserverpb.Auths"));
    }
}
