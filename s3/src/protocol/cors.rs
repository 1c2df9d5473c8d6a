//! [`Origins`]: the web pages that may call the gateway (CORS). An origin gives no right: requests still need their keys.

use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use s3s::Body;

use crate::error::{Code, Result};

/// Browsers repeat a preflight after so many seconds.
const PREFLIGHT_SECONDS: u32 = 600;

/// The values of `--allow-origin`.
pub(super) struct Origins(pub Vec<String>);

/// Returns true for the request with which a browser asks whether it may send another one. It has no signature.
pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS && request.headers().contains_key(header::ORIGIN)
}

impl Origins {
    /// Returns the origin of a request, if it is allowed.
    fn allowed<'h>(&self, request: &'h HeaderMap) -> Option<&'h HeaderValue> {
        let origin = request.get(header::ORIGIN)?;
        self.0.iter().any(|it| it == "*" || it.as_bytes().eq_ignore_ascii_case(origin.as_bytes())).then_some(origin)
    }

    /// Returns the headers that each answer to a request gets.
    pub fn headers_for(&self, request: &HeaderMap) -> HeaderMap {
        let mut headers = HeaderMap::new();
        // A cache must not give a page the answer to a request without an origin.
        if !self.0.is_empty() {
            headers.insert(header::VARY, HeaderValue::from_static("Origin"));
        }
        if let Some(origin) = self.allowed(request) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
        }
        headers
    }

    pub fn answer_preflight(&self, request: &HeaderMap) -> Result<Response<Body>> {
        if self.allowed(request).is_none() {
            return Err(
                Code::AccessDenied.because("pages of this origin may not call the gateway: add `--allow-origin`")
            );
        }
        let mut response = Response::new(Body::empty());
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE"));
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS.into());
        if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        Ok(response)
    }
}
