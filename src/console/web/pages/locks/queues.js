// A table of locks, in which each lock is a group of rows: its holders, and then its waiters.

import { isStale } from '../../api.js';
import { h } from '../../dom.js';
import { count, dateTime, duration, plural } from '../../format.js';
import { href } from '../../router.js';
import { badge, card, icon, time } from '../../widgets.js';
import { breakButton } from './break.js';
import { listing } from './listing.js';

const LOCK_WORDS =
  { holder: 'Holder', staleHolder: 'Last known holder', waiter: 'Waiting', free: 'Not locked' };
const BARRIER_WORDS = { holder: 'Passed', staleHolder: 'Passed', waiter: 'Waiting', free: 'Empty' };

const COLUMNS = [
  { title: 'State', class: 'nowrap', cell: (request) => request.state },
  { title: 'Host', class: 'lock-host', cell: hostCell },
  { title: 'Process', class: 'lock-process', cell: processCell },
  { title: 'Type', class: 'lock-type', cell: typeCell },
  { title: 'Time', class: 'number', cell: timeCell },
  { title: 'Fencing token', class: 'number lock-token', cell: (request) => request.token },
];

export function lockList(list, filter) {
  const empty = {
    icon: 'lock',
    title: 'Nothing is locked',
    text: 'Locks from flock, fcntl and lock directories appear here while they are held. ' +
      'A ZooKeeper client’s lock appears if its directory has the role “lock”.',
    command: 'keepfs lock /keep/deploy.lck -- sleep 60',
  };
  return listing({ list, noun: 'lock', filter, empty },
    queueTable('Locks', list.items.map((lock) => ({ lock }))));
}

export function oneLock(lock) {
  return card({ flush: true }, queueTable('Queue', [{ lock, isAlone: true }]));
}

// A group is `{ lock, name, words, isAlone }`. `name` replaces the path, `words` names the states,
// and `isAlone` says that there is no longer view of the queue.
export function queueTable(label, groups) {
  const title = (column) => h('th', { scope: 'col', class: column.class }, column.title);
  return h('div.table-scroll', { role: 'group', 'aria-label': label, tabindex: 0 },
    h('table.lock-table', h('thead', h('tr', COLUMNS.map(title))), groups.map(group)));
}

function group({ lock, name = lock.path, words = wordsFor(lock), isAlone }) {
  const state = () => (isStale() ? badge(words.staleHolder, 'warn') : badge(words.holder, 'ok'));
  const holder = (request) => row({ ...request, state: state() });
  const waiter = (request, index) =>
    row({ ...request, state: badge(`${words.waiter} #${index + 1}`) });
  const more = (total, shown, noun) => {
    const text = plural(total - shown.length, `more ${noun}`);
    return total > shown.length && h('tr', { key: noun },
      h('td.muted', { colspan: COLUMNS.length }, isAlone ? text : queueLink(lock, text)));
  };
  return h('tbody', { key: lock.inode },
    h('tr.lock-heading',
      h('th', { scope: 'rowgroup', colspan: COLUMNS.length }, heading(lock, name, words))),
    lock.holders.map(holder),
    more(lock.holder_count, lock.holders, 'holder'),
    lock.waiters.map(waiter),
    more(lock.waiter_count, lock.waiters, 'waiter'));
}

function wordsFor(lock) {
  return lock.kind === 'barrier' ? BARRIER_WORDS : LOCK_WORDS;
}

export function queueLink(lock, text) {
  return h('a', { href: href('/locks', { inode: lock.inode }) }, text);
}

function heading(lock, name, words) {
  const { kind, path, slots, holder_count: holders, waiter_count: waiters } = lock;
  return h('div.row',
    h('span.lock-name.break', icon(kind === 'file' ? 'file' : 'folder'), ' ',
      path ? h('a', { href: href('/tree', { path }) }, name) : `Deleted, inode ${lock.inode}`),
    kind === 'barrier' && badge(`Barrier for ${count(slots)}`),
    kind === 'directory' && slots > 1 && badge(`${count(holders)} of ${count(slots)} slots`),
    waiters > 0 && badge(`${count(waiters)} ${words.waiter.toLowerCase()}`, 'info'),
    holders + waiters === 0 && badge(words.free, words.freeTone),
    h('div.actions', breakButton(lock)));
}

function row(request) {
  return h('tr.lock-request', { key: `${request.session} ${request.requested}` },
    COLUMNS.map((column) => h('td', { class: column.class }, column.cell(request))));
}

function hostCell({ host, session }) {
  const target = href('/locks', { tab: 'sessions', filter: session });
  return h('a', { href: target, title: `Session ${session}` }, host || session);
}

function processCell({ process }) {
  if (!process) return h('span.muted', 'ZooKeeper client');
  return [
    h('span.muted', `pid ${process.pid}, uid ${process.uid} `),
    process.command && h('code', { title: process.command }, process.command),
  ];
}

function typeCell({ kind, shared, range, ticket }) {
  const bytes = range && `, bytes ${range.start}–${range.end ?? 'end'}`;
  return h('span.muted', shared && 'shared ', kind, bytes, ticket && [' ', h('code', ticket)]);
}

// The tree records when a lock was requested, and not when it was granted.
function timeCell({ token, requested, age_seconds: age }) {
  if (token !== null) return [h('span.muted', 'asked '), time(requested)];
  return h('span', { title: dateTime(requested) }, h('span.muted', 'waiting '), duration(age));
}
