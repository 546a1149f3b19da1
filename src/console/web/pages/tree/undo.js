// Previews an undo, and runs it after a confirmation.

import { post } from '../../api.js';
import { confirmAction, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { count } from '../../format.js';
import { table } from '../../widgets.js';
import { diffView } from './code.js';

const COLUMNS = [
  { title: 'Action', cell: (step) => step.action },
  { title: 'Path', class: 'break', cell: (step) => h('code', step.path) },
];

function summary({ created, updated, removed }) {
  return `${count(created)} created, ${count(updated)} updated, ${count(removed)} removed`;
}

// Restores `path` as it was at the zxid `to`. Without `to`, reverts its last change.
export async function undo(path, to) {
  const plan = await post('tree/undo/preview', { path, to });
  if (plan.steps.length === 0) return toast('That would change nothing.', 'info');
  await confirmAction({
    title: to ? `Restore ${path} to zxid ${to}?` : `Undo the last change of ${path}?`,
    body: [
      h('p', `Result: ${summary(plan)}.`,
        plan.truncated && ` Only the first ${count(plan.steps.length)} paths are listed.`),
      h('div.tree-steps', table({ label: 'Steps', columns: COLUMNS, rows: plan.steps })),
      plan.diff && diffView(plan.diff),
      h('p.muted', 'This is a new change. It is logged, and can be undone too.'),
    ],
    confirmLabel: to ? 'Restore' : 'Undo',
    danger: plan.removed > 0,
    async action() {
      toast(`Restored: ${summary(await post('tree/undo', { path, to, seen: plan.seen }))}.`);
    },
  });
}
