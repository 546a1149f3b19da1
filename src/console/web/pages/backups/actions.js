// The buttons that schedule or start a backup, a restore or a download.

import { download, get, hostStatus, isAdmin, post } from '../../api.js';
import { confirmAction, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { bytes, sentence } from '../../format.js';
import { navigate, refresh } from '../../router.js';
import { icon } from '../../widgets.js';
import { changeButton } from '../tree/buttons.js';
import { treeUrl } from '../tree/paths.js';
import { sourceLabel, sourceText } from './labels.js';

// The daemon reads every directory of an archive before it answers.
const CHECK_TIMEOUT_MS = 600_000;
// The parameters of the downloads that are being checked, as JSON.
const preparing = new Set();

// Returns a button that runs the task whose source is `only`, or else all tasks of the node.
export function runButton(node, only) {
  const all = node.tasks.filter((task) => task.runnable).map((task) => task.source);
  if (!isAdmin() || all.length === 0) return null;

  const hasOneStrategy = all.every((source) => source.strategy === all[0].strategy);
  const strategy = only?.strategy ?? (hasOneStrategy ? all[0].strategy : 'all tasks');
  const hasNamesakes = only && all.filter((source) => source.strategy === strategy).length > 1;
  const tasks = hasNamesakes ? { strategy, source: sourceText(only) } : { strategy };
  const onclick = () => confirmRun(node, tasks, only ? [only] : all);
  const disabled = Boolean(node.running?.started) || !hostStatus().quorum;
  const text = only ? 'Run' : 'Back up';
  const label = only ? `${text} ${strategy} ${sourceText(only)}` : `${text} ${node.name}`;
  return h('button.small', { onclick, disabled, 'aria-label': label }, icon('play'), text);
}

async function confirmRun(node, tasks, sources) {
  const isRequested = await confirmAction({
    title: `Back up ${node.name} now?`,
    body: [
      h('p', `Host ${node.host} runs these tasks and their hooks. Retention rules apply after.`),
      h('ul.backup-list', sources.map((source) => h('li', sourceLabel(source)))),
    ],
    confirmLabel: 'Start backup',
    action: () => post('backups/run', { node: node.name, ...tasks }),
  });
  if (isRequested) toast(`A backup of ${node.name} is requested.`, 'info');
}

export const scheduleButton = () => changeButton('primary', 'Schedule a backup', () => {
  const { host } = hostStatus();
  return confirmAction({
    title: `Schedule a backup of ${host}`,
    body: h('p.muted', `This adds a line to /backup/node/${host}/strategy, which you can edit.`),
    fields: {
      path: { label: `File or directory on ${host}` },
      period: { label: 'Period, such as 6h or 1w at sun 04:00', value: '1d at 02:00' },
      keep: { label: 'Snapshots to keep, such as daily 7, weekly 4', value: 'all' },
    },
    confirmLabel: 'Schedule',
    async action(values) {
      await post('backups/schedule', { host, ...values });
      toast(`A backup of ${values.path} is scheduled.`);
    },
  });
});

export const restoreButton = ({ node, snapshot, path }) => changeButton('small', 'Restore', () => {
  const { host } = hostStatus();
  return confirmAction({
    title: `Restore from ${node}`,
    body: h('p.muted', 'The destination must be new or empty, so nothing is overwritten.'),
    fields: {
      to: { label: `Destination on ${host}` },
      path: { label: 'Path in the snapshot', value: path },
    },
    confirmLabel: 'Restore',
    async action(values) {
      const reply = await post('backups/restore', { host, node, snapshot, ...values });
      if (reply.finished) return toast(`Restored to ${values.to} on ${host}.`);
      toast('The restore goes on. This file shows its progress and its result.', 'info');
      navigate(treeUrl(reply.report));
    },
  });
});

// Returns a button with `text`, or with only an icon and the accessible `label`.
export function downloadButton(params, { text, label }) {
  const isBusy = preparing.has(JSON.stringify(params));
  const onclick = () => isBusy || save(params);
  const properties = { onclick, class: !text && 'quiet', title: label, 'aria-label': label };
  return h('button.small', properties, icon('download'), isBusy ? 'Preparing…' : text);
}

// Checks first, because a browser does not show why a download was refused.
async function save(params) {
  preparing.add(JSON.stringify(params));
  refresh();
  try {
    const file = await get('backups/download', { ...params, check: true }, CHECK_TIMEOUT_MS);
    await download('backups/download', params);
    const hint = 'Your browser\'s download list shows whether it succeeds.';
    toast(`Downloading ${file.file_name}, ${bytes(file.bytes)}. ${hint}`, 'info');
  } catch (error) {
    toast(sentence(error.message), 'bad');
  }
  preparing.delete(JSON.stringify(params));
  refresh();
}
