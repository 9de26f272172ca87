//! Why a server did not start, in the words of the log.

use quorate_discovery::JoinError;
use quorate_member::StartError;

/// The step of a start that has failed. Its text is etcd's.
#[derive(Debug, thiserror::Error)]
pub enum StartFailure {
    /// A certificate or a key cannot be used.
    #[error("{0}")]
    Tls(String),
    /// An address cannot be bound.
    #[error("{0}")]
    Listen(String),
    /// The initial members cannot be looked for.
    #[error("{0}")]
    Discovery(String),
    /// The discovery service does not accept the member as an initial member.
    #[error(transparent)]
    NotInitialMember(JoinError),
    /// The member cannot open its data, or join its cluster.
    #[error(transparent)]
    Member(#[from] StartError),
}

impl StartFailure {
    /// Names the step.
    pub fn heading(&self) -> &'static str {
        match self {
            Self::Tls(_) => "cannot set up TLS",
            Self::Listen(_) => "cannot listen",
            Self::Discovery(_) | Self::NotInitialMember(_) => "discovery failed",
            Self::Member(_) => "cannot start the member",
        }
    }

    /// What to do, if the error's own text does not say it.
    pub fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Tls(_) => Some("check the flags for TLS, and that the member's user can read their files"),
            Self::Listen(_) => Some(
                "the address must belong to this machine, and be free: stop the process that has it, which may be \
                 etcd, or change the --listen-*-urls",
            ),
            Self::Discovery(_) | Self::NotInitialMember(_) => None,
            Self::Member(error) => error.advice(),
        }
    }
}
