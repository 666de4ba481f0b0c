//! The routes of `almadia-http` for operators, so that `almadiactl` works with a node.
//!
//! Owns the choice of these routes. The host does not know the ranges of the regions, so it alone
//! must not create, delete or recover them.

use std::sync::Arc;

use almadia_http::{Api, ServerConfig};

use crate::Failure;
use crate::database::Database;
use crate::options::Options;

/// Returns why a node refuses the route with this id. It also refuses the routes that a later
/// release adds.
fn check(database: &Database, route: &str) -> Result<(), String> {
    let own = match route {
        "page" | "metrics" | "status" | "health" | "readyAll" | "canStop" | "report" | "group"
        | "pausePlanner" | "setBalancing" | "moveReplica" | "requestLeader" | "transferLeader"
        | "abandonRestore" => return Ok(()),
        // The change could not include a region that is not open yet.
        "addMember" | "removeMember" => {
            return match database.has_all_regions().map_err(|it| it.to_string())? {
                true => Ok(()),
                false => Err("this node has not opened all regions yet; try again".to_owned()),
            };
        }
        "backUp" => "cli backup",
        "restore" | "restoreGroup" => "restore",
        "planRecovery" | "applyRecovery" | "recoverGroup" => "cli recover",
        "verifyAll" | "verifyGroup" => "cli verify",
        _ => return Err("the database does this by itself, or does not support it".to_owned()),
    };
    Err(format!(
        "the database does this in its own way; run `almadia-store {own}`"
    ))
}

/// Serves the routes, if the options ask for them. Returns only an error.
pub(crate) async fn serve(options: &Options, database: Arc<Database>) -> Failure {
    let Some(listen) = &options.admin.admin_listen else {
        return std::future::pending().await;
    };
    let mut config = ServerConfig::new(listen);
    (config.tls_certificate, config.tls_key) = options.tls().map(|it| (it.cert, it.key)).unzip();
    config.operator_tokens = options.admin.admin_tokens.clone();
    config.insecure = options.insecure;
    let api = Api::new(&database.first).admin_with(move |it| check(&database, it));
    let Err(error) = api
        .serve_until::<std::convert::Infallible>(config, std::future::pending())
        .await;
    let names =
        "here, these settings are `--tls-cert`, `--tls-key`, `--admin-tokens` and `--insecure`";
    match error.to_string().contains("`operator_tokens`") {
        true => format!("`--admin-listen`: {error}; {names}").into(),
        false => format!("`--admin-listen`: {error}").into(),
    }
}
