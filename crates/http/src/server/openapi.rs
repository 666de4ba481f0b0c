//! The OpenAPI document. With the feature `schemars`, it contains the types of the user.

use serde_json::{Map, Value, json};

use super::routes::Route;

/// The schemas of commands, replies, questions and answers.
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

#[cfg(feature = "schemars")]
impl Schemas {
    pub(super) fn add<S>(&mut self)
    where
        S: almadia_host::Service<Command: schemars::JsonSchema, Reply: schemars::JsonSchema>
            + almadia_host::Placeable<Question: schemars::JsonSchema, Answer: schemars::JsonSchema>,
    {
        let [command, question] = self.add_pair::<S::Command, S::Question>(true);
        let [reply, answer] = self.add_pair::<S::Reply, S::Answer>(false);
        self.services.push([command, reply, question, answer]);
    }

    /// A type can have another shape as a result, and another service can use the same name. Then the name gets a number.
    fn add_pair<A: schemars::JsonSchema, B: schemars::JsonSchema>(
        &mut self,
        is_input: bool,
    ) -> [Value; 2] {
        use schemars::generate::SchemaSettings;
        let settings = SchemaSettings::openapi3();
        let mut generator = match is_input {
            true => settings.for_deserialize(),
            false => settings.for_serialize(),
        }
        .into_generator();
        let mut pair = [
            generator.subschema_for::<A>(),
            generator.subschema_for::<B>(),
        ];
        for transform in generator.transforms_mut() {
            pair.iter_mut().for_each(|it| transform.transform(it));
        }
        let mut definitions = generator.take_definitions(true);
        let is_taken = |name: &str| name == "Problem" || self.definitions.contains_key(name);
        let free_name = |name: &String| {
            let mut numbered = (2..).map(|it| format!("{name}{it}"));
            let free = numbered.find(|it| !is_taken(it) && !definitions.contains_key(it));
            (name.clone(), free.unwrap_or_default())
        };
        let renamed = definitions
            .keys()
            .filter(|it| is_taken(it))
            .map(free_name)
            .collect();
        let mut pair = pair.map(Value::from);
        (pair.iter_mut().chain(definitions.values_mut())).for_each(|it| rename(it, &renamed));
        for (name, schema) in definitions {
            self.definitions
                .insert(renamed.get(&name).cloned().unwrap_or(name), schema);
        }
        pair
    }
}

#[cfg(feature = "schemars")]
fn rename(schema: &mut Value, names: &std::collections::BTreeMap<String, String>) {
    const PREFIX: &str = "#/components/schemas/";
    let old = schema["$ref"]
        .as_str()
        .and_then(|it| it.strip_prefix(PREFIX));
    if let Some(new) = old.and_then(|it| names.get(it)) {
        schema["$ref"] = format!("{PREFIX}{new}").into();
    }
    match schema {
        Value::Object(fields) => fields.values_mut().for_each(|it| rename(it, names)),
        Value::Array(parts) => parts.iter_mut().for_each(|it| rename(it, names)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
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
            "kind": of("string", "The sort of the error. After `unavailable`, try another host."),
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
