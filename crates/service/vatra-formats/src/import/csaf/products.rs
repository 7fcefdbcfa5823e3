//! Resolution of product IDs to names with versions, using an advisory's product tree (CSAF 2.0, section 3.2.2).

use std::collections::{BTreeMap, BTreeSet};

use crate::import::json::Fields;
use crate::import::text::single_line;

/// Maximum depth of nested `branches` that is traversed. The JSON nesting limit of the item also applies.
const BRANCH_DEPTH_MAX: usize = 32;
/// Maximum length of a product's name with its versions, in characters.
const NAME_CHARS_MAX: usize = 2000;

/// The products and product groups of an advisory.
#[derive(Debug, Default)]
pub(super) struct Products {
    names: BTreeMap<String, Product>,
    groups: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
struct Product {
    /// The name, which includes `versions`.
    name: String,
    versions: Vec<String>,
}

impl Products {
    pub(super) fn from_tree(tree: &Fields<'_>) -> Products {
        let mut products = Products::default();
        for product in tree.objects("full_product_names") {
            products.add(&product, Vec::new());
        }
        products.add_branches(tree, &[], 0);

        // CSAF 2.1 has replaced relationships with paths.
        for combination in tree
            .objects("relationships")
            .iter()
            .chain(&tree.objects("product_paths"))
        {
            let mut ids = Vec::new();
            for key in [
                "product_reference",
                "relates_to_product_reference",
                "beginning_product_reference",
            ] {
                ids.extend(combination.text(key));
            }
            for step in combination.objects("subpaths") {
                ids.extend(step.text("next_product_reference"));
            }

            let parts = ids.iter().filter_map(|id| products.names.get(&**id));
            let versions = parts
                .flat_map(|part| &part.versions)
                .take(BRANCH_DEPTH_MAX)
                .cloned()
                .collect();
            products.add(&combination.object("full_product_name"), versions);
        }

        for group in tree.objects("product_groups") {
            if let Some(id) = group.text("group_id") {
                let members = group.texts("product_ids").into_iter().map(String::from);
                products.groups.insert(id.into_owned(), members.collect());
            }
        }

        products
    }

    /// Returns the name of a product, or `id` itself if the tree does not define it.
    pub(super) fn name<'p>(&'p self, id: &'p str) -> &'p str {
        self.names.get(id).map_or(id, |product| &product.name)
    }

    /// Returns the names of all products.
    pub(super) fn all(&self) -> BTreeSet<String> {
        self.names
            .values()
            .map(|product| product.name.clone())
            .collect()
    }

    /// Returns the names of the products that `statement` refers to, directly or through groups.
    pub(super) fn named_by(&self, statement: &Fields<'_>) -> BTreeSet<String> {
        let own = statement.texts("product_ids");
        let groups = BTreeSet::from_iter(statement.texts("group_ids"));

        let members = groups
            .iter()
            .filter_map(|id| self.groups.get(&**id))
            .flatten();
        let ids = own
            .iter()
            .map(|id| &**id)
            .chain(members.map(String::as_str));
        ids.map(|id| self.name(id).to_owned()).collect()
    }

    /// Adds the products below `parent`. `versions` are those of the branches that lead to it.
    fn add_branches(&mut self, parent: &Fields<'_>, versions: &[String], depth: usize) {
        if depth == BRANCH_DEPTH_MAX {
            return;
        }

        for branch in parent.objects("branches") {
            let mut versions = versions.to_vec();
            let category = branch.text("category").unwrap_or_default();
            if matches!(
                &*category,
                "product_version" | "product_version_range" | "patch_level" | "service_pack"
            ) {
                versions.extend(
                    branch
                        .text("name")
                        .map(|name| single_line(&name, NAME_CHARS_MAX).text),
                );
            }

            self.add_branches(&branch, &versions, depth + 1);
            self.add(&branch.object("product"), versions);
        }
    }

    fn add(&mut self, product: &Fields<'_>, versions: Vec<String>) {
        let (Some(id), Some(name)) = (product.text("product_id"), product.text("name")) else {
            return;
        };

        // Ranges stay text, because vendors order their versions in different ways.
        let mut name = single_line(&name, NAME_CHARS_MAX).text;
        for version in &versions {
            if !has_version(&name, version) {
                name = format!("{name}: {version}");
            }
        }

        let name = single_line(&name, NAME_CHARS_MAX).text;
        self.names
            .insert(id.into_owned(), Product { name, versions });
    }
}

/// Returns whether `name` has `version` other than as part of a longer number, such as a model number.
fn has_version(name: &str, version: &str) -> bool {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    name.match_indices(version).any(|(at, _)| {
        !name[..at].ends_with(is_numeric) && !name[at + version.len()..].starts_with(is_numeric)
    })
}
