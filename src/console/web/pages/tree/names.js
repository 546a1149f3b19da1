// The buttons that create, rename and delete a file.

import { post } from '../../api.js';
import { confirmAction, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { navigate } from '../../router.js';
import { changeButton } from './buttons.js';
import { parentOf, treeUrl } from './paths.js';

// A removal carries the revision on display, so it cannot affect a file that the user has not seen.
export function nameButtons(path, { kind, revision }) {
  if (/^\/backup(\/|$)/.test(path)) return null;
  const button = (label, action) => changeButton('small', label, () => action(path, revision));
  return h('div.actions', kind === 'directory'
    ? button('New file', create)
    : [button('Rename', rename), button('Delete', remove)]);
}

const show = ({ path }) => navigate(treeUrl(path));

function create(directory) {
  return confirmAction({
    title: `New file in ${directory}`,
    fields: { name: { label: 'Name' }, text: { label: 'Content', multiline: true } },
    confirmLabel: 'Create',
    action: ({ name, text }) =>
      post('tree/create', { path: `${directory}/${name}`, text }).then(show),
  });
}

function rename(path) {
  const resolve = (to) => (to.startsWith('/') ? to : `${parentOf(path)}/${to}`);
  return confirmAction({
    title: `Rename ${path}`,
    fields: { to: { label: 'New path', value: path } },
    confirmLabel: 'Rename',
    action: ({ to }) => post('tree/rename', { path, to: resolve(to) }).then(show),
  });
}

function remove(path, revision) {
  return confirmAction({
    title: `Delete ${path}?`,
    body: h('p', 'It disappears on every host. While the history has it, an undo brings it back.'),
    confirmLabel: 'Delete',
    danger: true,
    async action() {
      await post('tree/remove', { path, revision });
      toast(`Deleted ${path}.`);
      show({ path: parentOf(path) });
    },
  });
}
