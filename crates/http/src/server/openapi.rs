//! The OpenAPI document. With the feature `schemars`, it contains the types of the user.

#[cfg(feature = "schemars")]
mod types;

use serde_json::{Map, Value, json};

use super::routes::Route;

/// The schemas of commands, replies, queries and answers.
#[derive(Default)]
pub(super) struct Schemas {
    /// One for each described service, in the order above.
    services: Vec<[Value; 4]>,
    definitions: Map<String, Value>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Command,
    Reply,
    Question,
    Answer,
}

impl Schemas {
    /// All groups share the routes, so this accepts the type of each service.
    pub(super) fn of(&self, part: Part) -> Value {
        match &Vec::from_iter(self.services.iter().map(|it| &it[part as usize]))[..] {
            [] => {
                json!({ "description": format!("The {part:?}").to_lowercase(), "nullable": true })
            }
            &[only] => only.clone(),
            all => json!({ "anyOf": all }),
        }
    }
}

pub(super) fn document(routes: &[Route], schemas: Schemas) -> Value {
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method.as_str().to_lowercase()] = route.operation.clone();
    }
    let of = |kind, text| json!({ "type": kind, "description": text });
    let problem = json!({
        "type": "object",
        "required": ["title", "status", "kind", "detail", "may_be_applied"],
        "properties": {
            "title": of("string", "The text of the status"),
            "status": of("integer", "The status of the response"),
            "kind": of("string", "The sort of the error. After `unavailable`, try another host. After `outcome_unknown`, do not repeat the call."),
            "detail": of("string", "The cause, and what to do"),
            "may_be_applied": of("boolean", "Whether the command may have been applied. Then repeat it only with the same key."),
        },
    });
    let mut definitions = schemas.definitions;
    definitions.insert("Problem".to_owned(), problem);
    json!({
        "openapi": "3.0.3",
        "info": { "title": "almadia-http", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "security": [{ "token": [] }],
        "components": {
            "schemas": definitions,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}
