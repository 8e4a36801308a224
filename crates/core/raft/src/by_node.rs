//! Small maps with one value per node.

use litemap::LiteMap;

use crate::types::NodeId;

/// Builds a map by insertion. `collect` would compile a sort for each value type.
pub(crate) fn by_node<V>(values: impl Iterator<Item = (NodeId, V)>) -> LiteMap<NodeId, V> {
    let mut map = LiteMap::new();
    for (node, value) in values {
        map.insert(node, value);
    }
    map
}
