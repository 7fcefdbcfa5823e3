//! Resolution of product IDs to names, using an advisory's product tree.

use std::collections::BTreeMap;

use crate::import::json::Fields;

/// Maximum depth of nested `branches` that is traversed. The JSON nesting limit of the item also applies.
const BRANCH_DEPTH_MAX: usize = 32;

/// Map from product or product group ID to display name.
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

    /// Returns the name of a product, or `id` itself if the tree does not define it.
    pub(super) fn name<'p>(&'p self, id: &'p str) -> &'p str {
        self.0.get(id).map_or(id, String::as_str)
    }
}
