//! Server reflection, whose tables are built at the first call. Most daemons never get such a call.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};
use tower::Service;

/// Adds reflection (v1 and v1alpha) for the services in `package`.
pub(super) fn add_to(routes: Routes, package: &str) -> Routes {
    routes.add_service(Lazy::new(package, Builder::build_v1)).add_service(Lazy::new(package, Builder::build_v1alpha))
}

#[derive(Clone)]
struct Lazy<S> {
    package: Arc<str>,
    build: fn(Builder<'static>) -> Result<S, Error>,
    service: Arc<OnceLock<S>>,
}

impl<S> Lazy<S> {
    fn new(package: &str, build: fn(Builder<'static>) -> Result<S, Error>) -> Self {
        Self { package: package.into(), build, service: Arc::default() }
    }

    /// Builds a service with all messages, because packages use each other's, but only with the services of the package.
    fn build(&self) -> Result<S, Error> {
        let mut descriptors = FileDescriptorSet::decode(pando_proto::FILE_DESCRIPTOR_SET)?;
        for file in descriptors.file.iter_mut().filter(|file| *file.package() != *self.package) {
            file.service.clear();
        }
        let builder = Builder::configure().register_file_descriptor_set(descriptors);
        (self.build)(builder.register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET))
    }
}

impl<S: NamedService> NamedService for Lazy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R> + Clone, R> Service<R> for Lazy<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// The services of tonic are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> S::Future {
        self.service.get_or_init(|| self.build().expect("our own descriptors are valid")).clone().call(request)
    }
}
