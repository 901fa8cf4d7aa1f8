//! Finds Milvus' files: in its folder, alone, or in a ConfigMap of Kubernetes.

use std::path::Path;

use super::yaml::{self, Node};
use crate::config::{ConfigError, Problem, read_text};

/// The files that Milvus reads, weakest first.
const NAMES: [&str; 4] = [SHIPPED, "_test.yaml", "default.yaml", "user.yaml"];
const SHIPPED: &str = "milvus.yaml";
/// Sections of the values of Milvus' Helm chart that its own files do not have.
const OF_THE_CHART: [&str; 10] = [
    "extraConfigFiles",
    "externalS3",
    "externalEtcd",
    "externalKafka",
    "externalPulsar",
    "pulsarv3",
    "mixCoordinator",
    "standalone",
    "cluster",
    "image",
];

pub(super) struct File {
    /// Names the file in messages.
    pub source: String,
    pub root: Node,
}

#[derive(Default)]
pub(super) struct Files {
    /// Weakest first.
    pub files: Vec<File>,
    /// The file that takes the place of the shipped one. Otherwise the nodes have that below the others.
    pub instead_of_shipped: Option<String>,
    /// The variables that manifests set for Milvus' containers.
    pub variables: Vec<String>,
    pub warnings: Vec<Problem>,
}

impl Files {
    pub(super) fn read(path: &Path) -> Result<Files, ConfigError> {
        let mut found = Files::default();
        if path.is_dir() {
            found.add_folder(path)?;
        } else {
            let documents = documents(path)?;
            found.add_single(path, documents).map_err(|reason| refused(path, reason))?;
        }
        Ok(found)
    }

    fn add_folder(&mut self, folder: &Path) -> Result<(), ConfigError> {
        for name in NAMES {
            let path = folder.join(name);
            let misnamed = path.with_extension("yml");
            if misnamed.exists() {
                self.warn(misnamed.display().to_string(), format!("has no effect, because Milvus reads only {name}"));
            }
            if path.try_exists().map_err(|source| ConfigError::Read { path: path.clone(), source })? {
                self.add_file(&path, documents(&path)?).map_err(|reason| refused(&path, reason))?;
            }
        }
        if self.files.is_empty() {
            return Err(refused(folder, format!("the folder has none of Milvus' files: {}", NAMES.join(", "))));
        }
        Ok(())
    }

    fn add_single(&mut self, path: &Path, documents: Vec<Node>) -> Result<(), String> {
        if documents.iter().any(|document| document.get("apiVersion").is_some()) {
            return self.add_manifests(path, &documents);
        }
        let has = |section: &&str| documents.iter().any(|document| document.get(section).is_some());
        if let Some(section) = OF_THE_CHART.into_iter().find(has) {
            return Err(format!(
                "`{section}` is no section of Milvus. If these are values of its Helm chart, the settings depend on \
                 the chart and the release too. Render them, and name the result instead: \
                 helm template RELEASE zilliztech/milvus --values {} > rendered.yaml",
                path.display()
            ));
        }
        self.add_file(path, documents)
    }

    fn add_file(&mut self, path: &Path, documents: Vec<Node>) -> Result<(), String> {
        let source = path.display().to_string();
        if path.ends_with(SHIPPED) {
            self.instead_of_shipped = Some(source.clone());
        }
        self.add(source, documents)
    }

    /// The chart mounts a ConfigMap's files beside the shipped one, also one that has its name.
    fn add_manifests(&mut self, path: &Path, documents: &[Node]) -> Result<(), String> {
        let listed = documents.iter().filter_map(|document| document.get("items")).flat_map(Node::items);
        let objects: Vec<&Node> = documents.iter().chain(listed).collect();
        let maps: Vec<&Node> = objects.iter().copied().filter(|object| has_files(object)).collect();
        let map = match maps[..] {
            [map] => map,
            [] => {
                return Err(format!(
                    "no ConfigMap here has one of Milvus' files ({}). Save that of a running Milvus, and name the \
                     result instead: kubectl get configmap NAME --output yaml > configmap.yaml",
                    NAMES.join(", ")
                ));
            }
            _ => {
                let names: Vec<&str> = maps.iter().map(|map| text_at(map, &["metadata", "name"])).collect();
                return Err(format!("several ConfigMaps have Milvus' files; keep one of {}", names.join(", ")));
            }
        };
        for name in NAMES {
            let Some(text) = at(map, &["data", name]).and_then(Node::text) else { continue };
            let added = yaml::documents(text).and_then(|file| self.add(format!("{name} in {}", path.display()), file));
            added.map_err(|reason| format!("{name}: {reason}"))?;
        }
        self.variables = objects.into_iter().flat_map(variables).collect();
        Ok(())
    }

    fn add(&mut self, source: String, documents: Vec<Node>) -> Result<(), String> {
        let mut documents = documents.into_iter();
        let root = documents.next().unwrap_or(Node::Null);
        if !matches!(root, Node::Map(_) | Node::Null) {
            return Err("expected sections such as `minio:` and `common:`".to_owned());
        }
        if documents.any(|later| !matches!(later, Node::Null)) {
            self.warn(source.clone(), "the keys after `---` have no effect: Milvus reads one document".to_owned());
        }
        self.files.push(File { source, root });
        Ok(())
    }

    fn warn(&mut self, key: String, reason: String) {
        self.warnings.push(Problem { key, reason });
    }
}

fn documents(path: &Path) -> Result<Vec<Node>, ConfigError> {
    let text = read_text(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    yaml::documents(&text).map_err(|reason| refused(path, reason))
}

pub(super) fn refused(path: &Path, reason: String) -> ConfigError {
    ConfigError::File { path: path.to_owned(), reason }
}

fn at<'a>(node: &'a Node, path: &[&str]) -> Option<&'a Node> {
    path.iter().try_fold(node, |node, key| node.get(key))
}

fn text_at<'a>(node: &'a Node, path: &[&str]) -> &'a str {
    at(node, path).and_then(Node::text).unwrap_or_default()
}

fn items_at<'a>(node: &'a Node, path: &[&str]) -> &'a [Node] {
    at(node, path).map(Node::items).unwrap_or_default()
}

fn has_files(object: &Node) -> bool {
    text_at(object, &["kind"]) == "ConfigMap" && NAMES.into_iter().any(|name| at(object, &["data", name]).is_some())
}

/// Returns the names of the variables of a workload's containers that run Milvus.
fn variables(workload: &Node) -> Vec<String> {
    let containers = items_at(workload, &["spec", "template", "spec", "containers"]).iter();
    let of_milvus = containers.filter(|container| {
        let mut words = items_at(container, &["command"]).iter().chain(items_at(container, &["args"]));
        words.any(|word| word.text() == Some("milvus"))
    });
    let variables = of_milvus.flat_map(|container| items_at(container, &["env"]));
    variables.map(|variable| text_at(variable, &["name"]).to_owned()).collect()
}
