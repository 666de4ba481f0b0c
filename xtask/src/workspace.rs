//! Reads the published packages and the target directory from `cargo metadata`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::step;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The packages of the workspace that users get, and the folder into which cargo builds.
pub(crate) struct Workspace {
    pub(crate) published: Vec<Package>,
    pub(crate) target: PathBuf,
}

/// A package that is published.
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) version: String,
}

impl Package {
    /// Returns the name of its `.crate` file without the ending, which is also the folder inside.
    pub(crate) fn file_stem(&self) -> String {
        format!("{}-{}", self.name, self.version)
    }
}

impl Workspace {
    /// Asks cargo about the workspace in this folder.
    pub(crate) fn read(root: &Path) -> Outcome<Self> {
        let mut command = Command::new("cargo");
        command
            .args(["metadata", "--no-deps", "--format-version", "1"])
            .current_dir(root);
        Self::from_metadata(&serde_json::from_str(&step::quietly(&mut command)?)?)
    }

    fn from_metadata(metadata: &Value) -> Outcome<Self> {
        let packages = metadata["packages"].as_array();
        // `publish = false` is an empty list of registries.
        let published = packages
            .ok_or("cargo metadata lists no packages")?
            .iter()
            .filter(|package| package["publish"].as_array().is_none())
            .map(|package| {
                Ok(Package {
                    name: text(package, "name")?,
                    version: text(package, "version")?,
                })
            });
        Ok(Self {
            published: published.collect::<Outcome<_>>()?,
            target: text(metadata, "target_directory")?.into(),
        })
    }
}

fn text(object: &Value, field: &str) -> Outcome<String> {
    let text = object[field].as_str().map(str::to_owned);
    Ok(text.ok_or_else(|| format!("cargo metadata has no {field}"))?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Workspace;

    #[test]
    fn packages_that_are_not_published_are_left_out() {
        let metadata = json!({
            "packages": [
                { "name": "library", "version": "0.1.0", "publish": null },
                { "name": "tool", "version": "0.2.0", "publish": [] },
            ],
            "target_directory": "/builds",
        });
        let workspace = Workspace::from_metadata(&metadata).expect("complete metadata");
        let stems: Vec<_> = workspace
            .published
            .iter()
            .map(|it| it.file_stem())
            .collect();
        assert_eq!(stems, ["library-0.1.0"]);
        assert_eq!(workspace.target.to_str(), Some("/builds"));
    }
}
