//! Gives the routes or the protocol of the user the checks and the limits of ours.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use tokio::time::timeout;

use super::access::Role;
use super::body;
use super::gate::{Gate, Protocol};
use super::refusal::{client_address, count_response};
use super::routes::{Outcome, caught, failed};
use super::seat::Seat;
use super::tenants::Operation;
use crate::error::Error;

async fn serve(gate: &Gate, role: Role, request: Request, route: Next) -> Outcome {
    let (mut request, body) = request.into_parts();
    let _call = gate.enter(role, &request)?;
    if role == Role::Tenant {
        gate.permit(&gate.attempt(&mut request, Operation::Route).await?)
            .await?;
    }
    let (bytes, _share) = body::receive(body, &gate.limits, Some(&gate.memory)).await?;
    let response = route.run(Request::from_parts(request, bytes.into()));
    let late = |_| Error::unavailable("the route has not answered in time").maybe_applied(true);
    timeout(gate.limits.timeout, response).await.map_err(late)
}

pub(super) fn guarded(routes: Router, role: Role, gate: &Arc<Gate>) -> Router {
    let routes = routes.reset_fallback();
    if !routes.has_routes() {
        return routes;
    }
    let gate = Arc::clone(gate);
    routes.route_layer(from_fn(move |request: Request, route| {
        let gate = Arc::clone(&gate);
        async move {
            let from = client_address(request.extensions());
            let is_idempotent = request.method().is_idempotent();
            let outcome = caught(serve(&gate, role, request, route)).await;
            let mut response = outcome.unwrap_or_else(|error| failed(error, from));
            let error = response.extensions().get::<Error>();
            // The handler can have chosen another status.
            let error = error.filter(|it| !is_idempotent && it.status() == response.status());
            if let Some(error) = error.and_then(Error::without_retry) {
                response = failed(error, from);
            }
            count_response(response.status());
            response
        }
    }))
}

/// Answers a request without a router, whose layers would cost more than a small call.
pub(super) async fn answer(
    (protocol, gate): (&Protocol, &Gate),
    request: Request,
    from: Option<SocketAddr>,
    seat: Option<&Seat>,
) -> Response {
    let (head, body) = request.into_parts();
    let outcome = caught(async {
        let _call = gate.enter_on(seat, gate.role_of_protocol(), &head)?;
        let (bytes, _share) = body::receive(body, &gate.limits, Some(&gate.memory)).await?;
        Ok((protocol.answer)(head, bytes).await)
    });
    let response = outcome.await.unwrap_or_else(|error| {
        let own = (protocol.describe)(&error);
        // This also counts and logs the refusal.
        let usual = failed(error, from);
        own.unwrap_or(usual)
    });
    count_response(response.status());
    response
}

/// Returns the protocol of a gate as a router, for the own server of a user.
pub(super) fn router_of(gate: Arc<Gate>) -> Router {
    Router::new().fallback(move |request: Request| async move {
        let protocol = gate.own_protocol.as_ref().expect("the caller has checked");
        let from = client_address(request.extensions());
        answer((protocol, &gate), request, from, None).await
    })
}
