//! Sign-up, and a token for each tenant. The name of a tenant's wallet contains the digest of its token, so no secret is stored.

use almadia_host::Policy;
use almadia_http::axum::{Router, routing::get};
use almadia_http::{Api, Attempt, Operation};

fn is_allowed(attempt: &Attempt) -> bool {
    match (attempt.group.strip_prefix("tenant-"), attempt.operation) {
        // Your front end has the token of a caller, and signs tenants up.
        (digest, Operation::Create) => attempt.is_caller && digest.is_some(),
        (Some(digest), _) => attempt.token_digest().as_deref() == Some(digest),
        (None, _) => attempt.is_caller,
    }
}

pub(crate) fn add(api: Api<()>) -> Api<()> {
    let terms = get(async || "A wallet belongs to the holder of its token.\n");
    api.creatable("wallet", Policy::up_to(3))
        .authorize(async |attempt| Ok(is_allowed(&attempt)))
        .open_routes(Router::new().route("/terms", terms))
}
