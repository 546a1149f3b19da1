// The Overview page: health, members, activity and alarms.

import { get, pollError } from '../api.js';
import { h } from '../dom.js';
import { bytes, count, duration, plural, sentence } from '../format.js';
import { badge, card, icon, meter, prose, stat, table } from '../widgets.js';
import { memberDiagram, memberTable } from './overview/members.js';
import { plot } from './overview/plot.js';

const HEALTH = {
  healthy: { tone: 'ok', title: 'Healthy' },
  degraded: { tone: 'warn', title: 'Needs attention' },
  unavailable: { tone: 'bad', title: 'Unavailable for writes' },
  unknown: { tone: 'warn', title: 'Health unknown' },
};
const PAGES = { backups: '/backups', jobs: '/locks?tab=jobs', locks: '/locks' };

export default {
  title: 'Overview',
  load: () => get('overview'),
  render: (overview) => [
    h('h1.visually-hidden', 'Overview'),
    health(overview),
    overview.following && following(overview.following),
    overview.open_drafts.length > 0 && openDrafts(overview.open_drafts),
    figures(overview),
    h('div.columns',
      card({ title: 'Members', note: `reported by ${overview.members_seen_by}`, flush: true },
        memberDiagram(overview), memberTable(overview)),
      h('div.plots', plots(overview))),
  ],
};

function health(overview) {
  const { tone, title } = HEALTH[pollError() ? 'unknown' : overview.health];
  const { alarms, cluster } = overview;
  return h('section.card',
    h('div.health', { class: tone },
      icon(tone),
      h('div.health-text', h('h2', title), h('p.muted', summary(overview))),
      cluster && h('p.health-cluster.muted.wide-only',
        'Cluster ', h('code', { title: cluster }, cluster.slice(0, 8)), h('br'),
        `Feature level ${overview.feature_level}`)),
    alarms.length > 0 && h('ul.alarms', { 'aria-label': 'Open alarms' }, alarms.map(alarm)));
}

function summary({ alarms, members, health }) {
  if (pollError()) return 'The figures below are from before the connection was lost.';
  const open = alarms.length ? `${plural(alarms.length, 'open alarm')}.` : 'No open alarms.';
  if (members.some((member) => member.reachable === null)) {
    return `${open} The state of some replicas is unknown.`;
  }
  const voters = members.filter((member) => !member.learner);
  const up = voters.filter((member) => member.reachable).length;
  const working = voters.filter((member) => member.reachable && !member.disk_stalled).length;
  const spare = working - (Math.floor(voters.length / 2) + 1);
  const reachable = `${up} of ${plural(voters.length, 'replica')} reachable`;
  if (spare < 0 || health === 'unavailable') return `${reachable}. ${open}`;
  const margin = spare
    ? `can tolerate ${plural(spare, 'failure')}`
    : 'one more failure stops writes';
  return `${reachable}; ${margin}. ${open}`;
}

function alarm({ severity, page, message, remedy }) {
  const commands = remedy.match(/`[^`]+`/g);
  const isRepeated = commands?.every((command) => message.includes(command));

  return h('li',
    severity === 'critical' ? badge('Critical', 'bad') : badge('Warning', 'warn'),
    h('p.break', prose(sentence(message)),
      page && [' ', h('a', { href: PAGES[page] }, `Show ${page}`)],
      !isRepeated && [h('br'), h('span.muted', prose(sentence(remedy)))]));
}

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
  if (!backups) return 'Unknown';
  return backups.nodes ? `${count(backups.ok)} of ${count(backups.nodes)} ok` : 'None';
}

function figures({ leader, leader_seconds, term, sessions, backups, limits, memory_bytes }) {
  const usage = (label, used, limit, format) =>
    stat(label, format(used), `of ${format(limit)}`, meter(label, used / (limit || 1)));
  return h('div.stats',
    stat('Leader', h('div', { class: leader?.length > 12 && 'long-name' }, leader ?? 'None'),
      `for ${duration(leader_seconds)}, term ${count(term)}`),
    stat('Sessions', count(sessions), h('a', { href: '/locks?tab=sessions' }, 'Hosts and clients')),
    stat('Backup nodes', backupFigure(backups), h('a', { href: '/backups' }, 'Runs and copies')),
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
