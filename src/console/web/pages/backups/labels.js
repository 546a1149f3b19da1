// The words, badges and links that the views of the Backups page share.

import { h } from '../../dom.js';
import { dateTime, sentence } from '../../format.js';
import { href } from '../../router.js';
import { badge, notice } from '../../widgets.js';

// The tones of the states of nodes, snapshots and copies. Other states are neutral.
const TONES = {
  ok: 'ok',
  complete: 'ok',
  warning: 'warn',
  waiting: 'warn',
  idle: 'warn',
  pending: 'warn',
  suspect: 'warn',
  'not accepted': 'warn',
  behind: 'warn',
  away: 'warn',
  failed: 'bad',
  failing: 'bad',
  bad: 'bad',
  damaged: 'bad',
};
export const PROBLEMS = {
  host: { tone: 'bad', title: 'No host runs its backups' },
  strategy: { tone: 'bad', title: 'Its strategy needs attention' },
  run: { tone: 'bad', title: 'The last backup failed' },
  drill: { tone: 'bad', title: 'The last drill failed' },
  damaged: { tone: 'bad', title: 'The repository has damaged files' },
  status: { tone: 'bad', title: 'Its host reports a failure' },
  alarm: { tone: 'warn', title: 'An alarm is open' },
  copies: { tone: 'warn', title: 'A copy is incomplete or unavailable' },
  prune: { tone: 'warn', title: 'Old snapshots are not pruned' },
  recovery_key: { tone: 'warn', title: 'There is no recovery key' },
  unreviewed: { tone: 'warn', title: 'An edit awaits review' },
  snapshot: { tone: 'warn', title: 'A task has a warning' },
};

export const toneOf = (state) => TONES[state];
export const stateBadge = (state) => badge(state, TONES[state]);
export const muted = (text) => h('span.muted', text);
export const link = (params, ...text) => h('a', { href: href('/backups', params) }, text);
export const nodeLink = ({ name }) => link({ node: name }, h('strong.backup-name', name));
export const secondsBetween = (start, end) => (new Date(end) - new Date(start)) / 1000;

// Quotes a word of a command that the user may copy.
export function shellWord(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

export const sourceText = ({ paths, command }) => command ?? paths.join(' ');

export function sourceLabel(source) {
  return h('span.backup-name', source.strategy, ' ', h('code.muted', sourceText(source)));
}

export function trail(...parts) {
  const step = (part, index) => [index > 0 && muted(' / '), h('span', part)];
  return h('span.backup-trail', parts.map(step));
}

export function staleNotice({ stale, as_of: asOf }) {
  return stale && notice('warn', h('strong', 'This report may be out of date. '),
    `${sentence(stale)} It was made at ${dateTime(asOf)}.`);
}

export const isDamaged = (node) => node?.problems.some(({ kind }) => kind === 'damaged');

export const distinctProblems = ({ problems }) => problems.filter(({ repeated }) => !repeated);

// A stream that has shrunk is complete, but its task fails until an operator accepts it.
export const judged = ({ outcome, unaccepted }) => (unaccepted ? 'not accepted' : outcome);

// Damage is known by repository file, so any snapshot of a damaged node may be affected.
export function snapshotBadge({ state: outcome, unaccepted }, node) {
  const state = judged({ outcome, unaccepted });
  return state === 'complete' && isDamaged(node) ? badge('uncertain', 'warn') : stateBadge(state);
}

export function damageNotice(node, snapshot = 'SNAPSHOT') {
  return isDamaged(node) && notice('warn',
    'The repository has damaged files, and it is not known which snapshots need them. ',
    h('code', `keepfs backup verify ${shellWord(`${node.name}@${snapshot}`)}`),
    ' reads a snapshot, and marks it as bad if data is lost.');
}

// Returns links to the first and the next page of a list that has several.
export function pager(params, next) {
  return (params.from || next) && h('div.row.backup-footer',
    params.from && link({ ...params, from: null }, 'First page'),
    next && h('span.actions', link({ ...params, from: next }, 'Next page')));
}
