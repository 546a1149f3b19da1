// Paths in the API's text form, and their URLs.

import { href } from '../../router.js';

export const treeUrl = (path, params) => href('/tree', { path, ...params });
export const parentOf = (path) => path.slice(0, path.lastIndexOf('/')) || '/';

// Returns the last name of a path for display, with a mark for each space that would not show.
export function baseName(path) {
  const name = path.slice(path.lastIndexOf('/') + 1) || '/';
  return name.replace(/^\s+|\s+$|\s{2,}/g, (spaces) => '␣'.repeat(spaces.length));
}

// Returns the paths from the root down to `path`.
export function lineage(path) {
  const names = path.split('/').filter((name) => name && name !== '.');
  return ['/', ...names.map((_, depth) => `/${names.slice(0, depth + 1).join('/')}`)];
}
