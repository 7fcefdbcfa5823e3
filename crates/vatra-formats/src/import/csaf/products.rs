//! The product tree of an advisory: which names stand behind its product ids.

use std::collections::BTreeMap;

use crate::import::json::Fields;

/// Branches around each other that are read; the item's own nesting is bounded too.
const BRANCH_DEPTH_MAX: usize = 32;

/// Names of products by id.
#[derive(Debug, Default)]
pub(super) struct Products(BTreeMap<String, String>);

impl Products {
    pub(super) fn from_tree(tree: &Fields<'_>) -> Products {
        let mut products = Products::default();
        for product in tree.objects("full_product_names") {
            products.add(&product);
        }
        products.add_branches(tree, 0);
        for relationship in tree.objects("relationships") {
            products.add(&relationship.object("full_product_name"));
        }
        for group in tree.objects("product_groups") {
            let ids = group.texts("product_ids");
            let names: Vec<&str> = ids.iter().map(|id| products.name(id)).collect();
            let names = names.join(", ");
            if let Some(id) = group.text("group_id") {
                products.0.insert(id.into_owned(), names);
            }
        }
        products
    }

    fn add_branches(&mut self, parent: &Fields<'_>, depth: usize) {
        if depth == BRANCH_DEPTH_MAX {
            return;
        }
        for branch in parent.objects("branches") {
            self.add(&branch.object("product"));
            self.add_branches(&branch, depth + 1);
        }
    }

    fn add(&mut self, product: &Fields<'_>) {
        if let (Some(id), Some(name)) = (product.text("product_id"), product.text("name")) {
            self.0.insert(id.into_owned(), name.into_owned());
        }
    }

    /// The name of a product, or its id if the tree does not tell it.
    pub(super) fn name<'p>(&'p self, id: &'p str) -> &'p str {
        self.0.get(id).map_or(id, String::as_str)
    }
}
