//! Compares two versions of a tree, at a cost in proportion to the nodes that they do not share.

use std::sync::Arc;

use super::column::TreeValue;
use super::node::{Slot, TreeNode};

/// The root of a tree, or `None` if the tree is empty.
pub(super) type Root<'a, V> = Option<&'a TreeNode<V>>;

/// Returns the keys that only one tree has, or whose values `is_same` rejects, in no special order.
pub(super) fn differences<'a, V: TreeValue>(
    new: Root<'a, V>,
    old: Root<'a, V>,
    is_same: fn(&V, &V) -> bool,
) -> impl Iterator<Item = Vec<u8>> + 'a {
    let written = unshared_slots(new, old).filter_map(move |slot| {
        let key = slot.key();
        let before = old.and_then(|root| root.find(&key));
        before.is_none_or(|before| !is_same(&before.value(), &slot.value())).then_some(key)
    });

    let old_keys = unshared_slots(old, new).map(|slot| slot.key());
    written.chain(old_keys.filter(move |key| new.and_then(|root| root.find(key)).is_none()))
}

/// Returns the entries of those leaves of `tree` that are not part of `other`.
fn unshared_slots<'a, V: TreeValue>(
    tree: Root<'a, V>,
    other: Root<'a, V>,
) -> impl Iterator<Item = Slot<'a, V>> {
    let mut pending = Vec::from_iter(tree);
    let leaves = std::iter::from_fn(move || {
        loop {
            match pending.pop()? {
                node if has_node(other, node) => {}
                TreeNode::Leaf(leaf) => return Some(leaf),
                TreeNode::Inner(inner) => pending.extend(inner.children.iter().map(Arc::as_ref)),
            }
        }
    });
    leaves.flat_map(|leaf| (0..leaf.keys.len()).map(move |at| Slot { leaf, at }))
}

/// Returns whether `wanted` itself is a node of `tree`. If so, it is on the path to its first key.
fn has_node<V: TreeValue>(tree: Root<'_, V>, wanted: &TreeNode<V>) -> bool {
    let key = first_key(wanted);
    let mut path = std::iter::successors(tree, |node| match node {
        TreeNode::Leaf(_) => None,
        TreeNode::Inner(inner) => Some(inner.children[inner.child_for(&key)].as_ref()),
    });
    path.any(|node| std::ptr::eq(node, wanted))
}

fn first_key<V: TreeValue>(node: &TreeNode<V>) -> Vec<u8> {
    match node {
        TreeNode::Leaf(leaf) => leaf.keys.key(0),
        TreeNode::Inner(inner) => first_key(&inner.children[0]),
    }
}
