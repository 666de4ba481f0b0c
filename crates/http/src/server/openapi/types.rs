//! Turns the types of a service into schemas from which generators make usable clients.

use std::collections::BTreeMap;

use almadia_host::{Placeable, Service};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::Schemas;

const PREFIX: &str = "#/components/schemas/";

impl Schemas {
    pub(in crate::server) fn add<S>(&mut self)
    where
        S: Service<Command: JsonSchema, Reply: JsonSchema>
            + Placeable<Question: JsonSchema, Answer: JsonSchema>,
    {
        let [command, question] = self.add_pair::<S::Command, S::Question>(true);
        let [reply, answer] = self.add_pair::<S::Reply, S::Answer>(false);
        self.services.push([command, reply, question, answer]);
    }

    /// A type can have another shape as a result, and another service can use the same name. Then
    /// the name gets a number.
    fn add_pair<A: JsonSchema, B: JsonSchema>(&mut self, is_input: bool) -> [Value; 2] {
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
        name_variants(&mut definitions);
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

fn rename(schema: &mut Value, names: &BTreeMap<String, String>) {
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

/// Returns the only allowed text, the value of the tag, or the only field of a variant.
fn name_of(variant: &Value) -> Option<&str> {
    fn only(list: &Value) -> Option<&str> {
        list.as_array().filter(|it| it.len() == 1)?[0].as_str()
    }
    let fields = variant["properties"].as_object().into_iter().flatten();
    let tag = [variant]
        .into_iter()
        .chain(fields.map(|it| it.1))
        .find_map(|it| only(&it["enum"]));
    tag.or(only(&variant["required"]))
}

/// Gives each variant a schema such as `CommandDeposit`. Generators would only number them.
fn name_variants(definitions: &mut Map<String, Value>) {
    for (name, mut schema) in definitions.clone() {
        let Some(variants) = schema.get_mut("oneOf").and_then(Value::as_array_mut) else {
            continue;
        };
        // This remains of skipped variants without fields, and is not valid.
        variants.retain(|it| it["enum"] != json!([]));
        for variant in variants {
            let words = name_of(variant)
                .unwrap_or_default()
                .split(|it: char| !it.is_ascii_alphanumeric());
            let words = words.filter_map(|it| it.split_at_checked(1));
            let own = words.fold(name.clone(), |all, (first, rest)| {
                all + &first.to_uppercase() + rest
            });
            if !definitions.contains_key(&own) {
                let reference = json!({ "$ref": format!("{PREFIX}{own}") });
                definitions.insert(own, std::mem::replace(variant, reference));
            }
        }
        definitions.insert(name, schema);
    }
}
