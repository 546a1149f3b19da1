// Previews an undo, and runs it after a confirmation.

import { post } from '../../api.js';
import { confirmAction, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { count, plural } from '../../format.js';
import { notice, table } from '../../widgets.js';
import { diffView } from './code.js';

const COLUMNS = [
  { title: 'Action', cell: (step) => step.action },
  { title: 'Path', class: 'break', cell: (step) => h('code', step.path) },
];

const READER_COLUMNS = [
  { title: 'Path', class: 'break', cell: (it) => h('code', it.path) },
  { title: 'Change', cell: (it) => it.change },
];

function summary({ created, updated, removed }) {
  return `${count(created)} created, ${count(updated)} updated, ${count(removed)} removed`;
}

// Names a command with its user and host.
export function author({ command, login, uid, host }) {
  const user = login ?? (uid === 0 ? 'root' : uid && `uid ${uid}`);
  return [command, command && user && 'by', user, host && `on ${host}`].filter(Boolean).join(' ');
}

function remains({ previous, outside }) {
  const outer = outside?.state === 'changed'
    ? `Its changes of ${plural(outside.paths, 'other path')} below ${outside.directory} remain.`
    : outside && 'Whatever it changed outside this path remains.';
  const earlier = previous && `The latest other command remains: ${author(previous) || 'unknown'}. ` +
    `To revert that too, restore to zxid ${previous.before}.`;
  return [outer, earlier].filter(Boolean).map((text) => h('p.muted.break', text));
}

// Restores `path` as it was at the zxid `to`. Without `to`, reverts its last command.
export async function undo(path, to) {
  const plan = await post('tree/undo/preview', { path, to });
  const left = plan.left.length > 0 && `Left alone: ${plan.left.join('; ')}.`;
  if (plan.steps.length === 0) return toast(left || 'That would change nothing.', 'info');
  const widens = plan.new_readers.length > 0;
  const verb = to ? 'Restore' : 'Undo';
  await confirmAction({
    title: to ? `Restore ${path} to zxid ${to}?` : `Undo the last change of ${path}?`,
    body: [
      plan.reverted?.command && h('p.break', `This reverts ${author(plan.reverted)}.`),
      left && notice('warn', left),
      widens && notice('warn', 'More users will be able to read these paths.'),
      widens && h('div.tree-steps',
        table({ label: 'New readers', columns: READER_COLUMNS, rows: plan.new_readers })),
      h('p', `Result: ${summary(plan)}.`,
        plan.truncated && ` Only the first ${count(plan.steps.length)} paths are listed.`),
      h('div.tree-steps', table({ label: 'Steps', columns: COLUMNS, rows: plan.steps })),
      plan.diff && diffView(plan.diff),
      ...remains(plan),
      h('p.muted', 'This is a new change. It is logged, and can be undone too.'),
    ],
    confirmLabel: widens ? `${verb} and allow new readers` : verb,
    danger: widens || plan.removed > 0,
    async action() {
      const request = { path, to, seen: plan.seen, allow_new_readers: widens };
      toast(`Restored: ${summary(await post('tree/undo', request))}.`);
    },
  });
}
