// Paths in the API's text form, and their URLs.

import { href } from '../../router.js';

export const treeUrl = (path, params) => href('/tree', { path, ...params });
export const baseName = (path) => path.slice(path.lastIndexOf('/') + 1) || '/';
export const parentOf = (path) => path.slice(0, path.lastIndexOf('/')) || '/';

// Returns the paths from the root down to `path`.
export function lineage(path) {
  const names = path.split('/').filter((name) => name && name !== '.');
  return ['/', ...names.map((_, depth) => `/${names.slice(0, depth + 1).join('/')}`)];
}
