//! Descriptions of all gRPC messages and services, for code that handles messages of any type: the JSON gateway,
//! `/openapi.json`, reflection, and the log of slow requests.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::Method;

/// The descriptions of all `.proto` files.
pub static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build has checked the descriptors")
});

/// The description of `method`. `None` for a method that is only an alias of another one.
pub fn of(method: Method) -> Option<MethodDescriptor> {
    POOL.get_service_by_name(method.service())?.methods().find(|known| known.name() == method.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_described() {
        for method in Method::ALL {
            let described = of(*method);
            let is_alias = method.service() == "grpc.reflection.v1alpha.ServerReflection";
            assert_eq!(described.is_none(), is_alias, "{method:?}");
        }
    }
}
