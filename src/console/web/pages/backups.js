// The Backups page. It shows all nodes, one `node`, or one `snapshot` of it.

import allNodes from './backups/all.js';
import oneNode from './backups/node.js';
import oneSnapshot from './backups/snapshot.js';

function viewOf({ node, snapshot }) {
  if (!node) return allNodes;
  return snapshot ? oneSnapshot : oneNode;
}

export default {
  title: 'Backups',
  load: (params) => viewOf(params).load(params),
  render: (data, params) => viewOf(params).render(data, params),
};
