// The sessions of replicas, observers and ZooKeeper clients.

import { h } from '../../dom.js';
import { count, duration, plural } from '../../format.js';
import { href } from '../../router.js';
import { table, time } from '../../widgets.js';
import { listing } from './listing.js';

const CLIENT_TITLES = new Map([
  ['', 'Main mount'],
  ['backup', 'Backups'],
  ['zookeeper', 'ZooKeeper listener'],
]);
const USED_BY = { title: 'Used by', cell: ({ client }) => CLIENT_TITLES.get(client) ?? client };
const VIA = { title: 'Connected to', cell: (session) => session.via ?? '–' };

const KINDS = [
  {
    field: 'replicas',
    noun: 'replica session',
    detail: USED_BY,
    empty: { icon: 'server', title: 'No sessions', text: 'A session needs a quorum to open.' },
  },
  {
    field: 'observers',
    noun: 'observer session',
    detail: VIA,
    empty: {
      icon: 'server',
      title: 'No observers',
      text: 'An observer mounts the tree without voting. Create a token for its “keepfs mount”.',
      command: 'keepfs token --role observer',
    },
  },
  {
    field: 'zookeeper',
    noun: 'ZooKeeper session',
    detail: VIA,
    empty: {
      icon: 'link',
      title: 'No ZooKeeper clients',
      text: 'Clients connect to a daemon that was started with this option.',
      command: '--zookeeper HOST:2181',
    },
  },
];

export function sessionLists(lists, filter) {
  const missing = lists.missing_observers;
  const matching = KINDS.filter(({ field }) => lists[field].total > 0);
  const hasMatch = matching.length > 0 || missing.total > 0;

  // An observer that is only missing needs no new token.
  const isReplaced = ({ field }) => (
    field === 'observers' && lists.observers.total === 0 && missing.total > 0);
  const kinds = (filter && hasMatch ? matching : KINDS).filter((kind) => !isReplaced(kind));

  const sessions = kinds.map(({ field, noun, detail, empty }) => {
    const list = lists[field];
    const layout = { label: `${noun}s`, columns: columns(detail), key: (session) => session.id };
    return listing({ list, noun, filter, empty },
      h('div.session-table', table({ ...layout, rows: list.items })));
  });
  return [missing.total > 0 && missingObservers(missing), sessions];
}

function missingObservers(list) {
  const remedy = ({ record }) => [
    'Start or reconnect it. If it is retired, remove ', h('code', record), ' in the tree.'];
  const columns = [
    { title: 'Host', cell: ({ host }) => h('strong', host) },
    { title: 'Mount point', class: 'break', cell: ({ path }) => h('bdi', path) },
    { title: 'Remedy', class: 'break', cell: remedy },
  ];

  return listing({ list, noun: 'missing observer' },
    table({ label: 'missing observers', columns, rows: list.items, key: (it) => it.record }));
}

function columns(detail) {
  return [
    { title: 'Host', cell: (session) => h('strong', session.host) },
    detail,
    { title: 'Session', class: 'wide-only', cell: (session) => h('code', session.id) },
    { title: 'Opened', class: 'wide-only', cell: (session) => time(session.opened) },
    { title: 'Timeout', class: 'number wide-only', cell: (it) => duration(it.timeout_seconds) },
    { title: 'Ephemerals', class: 'number', cell: (session) => count(session.ephemerals) },
    { title: 'Locks', class: 'number', cell: locksCell },
  ];
}

function locksCell({ id, locks }) {
  return locks > 0 ? h('a', { href: href('/locks', { filter: id }) }, plural(locks, 'lock')) : '0';
}
