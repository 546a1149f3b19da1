// The members, as a diagram of the leader and its followers, and as a table.

import { h } from '../../dom.js';
import { bytes, duration, plural } from '../../format.js';
import { badge, icon, table } from '../../widgets.js';

// The most followers that fit side by side on a narrow screen.
const FAN_MAX = 3;

export function memberDiagram(overview) {
  const leader = overview.members.find((member) => member.name === overview.leader);
  const followers = overview.members.filter((member) => member !== leader);
  const branch = (member) => {
    const isBroken = !leader || leader.reachable === false || member.reachable === false;
    return h('li.branch', { key: member.name, class: isBroken && 'broken' },
      h('span.lag', leader && lag(member)),
      memberBox(member, overview));
  };
  return h('div.diagram', { role: 'group', 'aria-label': 'Replication' },
    h('div.diagram-tree', { class: followers.length > FAN_MAX ? 'listed' : 'fanned' },
      leader ? memberBox(leader, overview) : h('div.member.bad', h('strong', 'No leader')),
      followers.length > 0 && h('ul.branches', followers.map(branch))));
}

function memberBox(member, { leader, host, observer }) {
  const isLeader = member.name === leader;
  const role = isLeader ? 'Leader' : member.learner ? 'Learner' : 'Follower';
  const problem = member.other_key ? 'Has another key'
    : member.reachable === false ? 'Unreachable'
    : member.disk_stalled ? 'Disk stalled' : member.impaired && 'Impaired';
  return h('div.member', { class: problem ? 'bad' : isLeader && 'info' },
    h('strong', icon(problem ? 'bad' : 'server'), ' ', member.name),
    h('span.muted', problem || role,
      !observer && member.name === host && ' · this host'));
}

function lag({ lag_entries: entries, reachable }) {
  if (entries > 0) return `${plural(entries, 'entry', 'entries')} behind`;
  return entries === 0 && reachable && 'in sync';
}

export function memberTable({ members }) {
  const roundTrip = ({ round_trip_seconds: seconds }) => (seconds ? duration(seconds) : '–');
  const replica = ({ name, address }) => [h('strong', name), h('br'), h('code', address)];
  const columns = [
    { title: 'Replica', class: 'break', cell: replica },
    { title: 'State', cell: state },
    { title: 'Version', class: 'wide-only', cell: (member) => member.version ?? '–' },
    { title: 'Disk free', class: 'number wide-only', cell: freeSpace },
    { title: 'Round trip', class: 'number wide-only', cell: roundTrip },
  ];
  return table({ label: 'Replicas', columns, rows: members, key: (member) => member.name });
}

function freeSpace({ disk_free_bytes: free, disk_filling: isFilling }) {
  if (free === null) return '–';
  return isFilling ? badge(bytes(free), 'warn') : bytes(free);
}

function state(member) {
  const { reachable, impaired, disk_stalled: isStalled, silent_seconds: silent } = member;
  if (member.other_key) return badge('Has another key', 'bad');
  if (reachable === null) return badge('Unknown');
  if (reachable && isStalled) return badge('Disk stalled', 'bad');
  if (impaired) return badge('Impaired', 'bad');
  if (reachable) return badge('Up', 'ok');
  return badge(silent ? `Silent for ${duration(Math.round(silent))}` : 'Down', 'bad');
}
