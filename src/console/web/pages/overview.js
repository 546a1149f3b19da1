// The Overview page: health, members, activity and alarms.

import { get } from '../api.js';
import { h } from '../dom.js';
import { bytes, count, duration } from '../format.js';
import { card, meter, stat, table } from '../widgets.js';
import { memberDiagram, memberTable } from './overview/members.js';
import { plot } from './overview/plot.js';
import { verdictCard } from './overview/verdict.js';

export default {
  title: 'Overview',
  load: () => get('overview'),
  render: (overview) => [
    h('h1.visually-hidden', 'Overview'),
    verdictCard(overview),
    overview.following && following(overview.following),
    overview.open_drafts.length > 0 && openDrafts(overview.open_drafts),
    figures(overview),
    h('div.columns',
      card({ title: 'Members', note: `reported by ${overview.members_seen_by}`, flush: true },
        memberDiagram(overview), memberTable(overview)),
      h('div.plots', plots(overview))),
  ],
};

function openDrafts(rows) {
  const columns = [
    { title: 'File', class: 'break', cell: (draft) => h('bdi', draft.path) },
    { title: 'Process', cell: (draft) => `${draft.pid} ${draft.command ?? ''}` },
    { title: 'Open for', class: 'number', cell: (draft) => duration(draft.open_secs) },
  ];
  const note = 'on this host; readers see the old contents until the writer has finished';

  return card({ title: 'Open drafts', note, flush: true },
    table({ label: 'Open drafts', columns, rows }));
}

const PHASES = { live: 'Live', loading: 'Loading', stopped: 'Stopped' };
const DIGESTS = {
  unknown: 'Unknown',
  agree: 'Agree',
  differ: 'Differ for now',
  diverged: 'Differ',
};

function following({ phase, behind, heard_secs_ago, digests }) {
  return h('div.stats',
    stat('Following ZooKeeper', PHASES[phase], '/zk is read-only until the cut-over'),
    stat('Transactions behind', behind === null ? 'Unknown' : count(behind),
      `heard ${count(heard_secs_ago)} s ago`),
    stat('Digests', DIGESTS[digests], "of /zk and ZooKeeper's leader"));
}

function backupFigure(backups) {
  const link = h('a', { href: '/backups' }, 'Runs and copies');
  if (!backups?.nodes) return stat('Backup nodes', backups ? 'None' : 'Unknown', link);

  const { nodes, ok, lacking_copy: lacking } = backups;
  const share = `${count(ok + lacking)} of ${count(nodes)}`;
  if (lacking === 0) return stat('Backup nodes', `${share} ok`, link);
  return stat('Backup nodes', `${share} saved`,
    h('a', { href: '/backups' }, `${count(lacking)} with a missing copy`));
}

function figures({ leader, leader_seconds, term, sessions, backups, limits, memory_bytes }) {
  const usage = (label, used, limit, format) =>
    stat(label, format(used), `of ${format(limit)}`, meter(label, used / (limit || 1)));
  return h('div.stats',
    stat('Leader', h('div', { class: leader?.length > 12 && 'long-name' }, leader ?? 'None'),
      `for ${duration(leader_seconds)}, term ${count(term)}`),
    stat('Sessions', count(sessions), h('a', { href: '/locks?tab=sessions' }, 'Hosts and clients')),
    backupFigure(backups),
    usage('Files and directories', limits.inodes_used, limits.inodes, count),
    usage('Tree size', limits.tree_bytes_used, limits.tree_bytes, bytes),
    stat('Memory', bytes(memory_bytes), 'resident on this host'));
}

function plots({ samples, observer }) {
  const throughput = [
    { field: 'entries_per_second', label: 'Cluster' },
    { field: 'changes_per_second', label: 'This host' },
  ];
  const latency = [{ field: 'change_seconds', label: 'Change' }];
  if (!observer) latency.push({ field: 'log_sync_seconds', label: 'Log sync' });
  return [
    plot({ title: 'Throughput', note: 'changes per second', format: count, minimum: 2 },
      throughput, samples),
    plot({ title: 'Latency', note: 'mean on this host', format: duration, minimum: 0.001 },
      latency, samples),
  ];
}
