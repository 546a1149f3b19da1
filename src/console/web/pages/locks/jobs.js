// The elections of `keepfs elect`, and the jobs of `keepfs once` with their runs.

import { now } from '../../api.js';
import { h } from '../../dom.js';
import { count, dateTime, duration } from '../../format.js';
import { href } from '../../router.js';
import { badge, icon, table, time } from '../../widgets.js';
import { listing } from './listing.js';
import { queueLink, queueTable } from './queues.js';

const ELECTION_WORDS = {
  holder: 'Leader',
  staleHolder: 'Last known leader',
  waiter: 'Standby',
  free: 'No leader',
  freeTone: 'warn',
};
const RUN_STATES = {
  running: { label: 'Running', tone: 'info', icon: 'play' },
  succeeded: { label: 'Succeeded', tone: 'ok', icon: 'ok' },
  failed: { label: 'Failed', tone: 'bad', icon: 'bad' },
  interrupted: { label: 'Interrupted', tone: 'warn', icon: 'warn' },
};

export function electionList(list, filter) {
  const empty = {
    icon: 'server',
    title: 'No elections',
    text: 'Start this on several hosts. One runs the command, and the others stand by.',
    command: 'keepfs elect scheduler -- /usr/local/bin/scheduler',
  };
  const groups = list.items.map((election) => ({ ...election, words: ELECTION_WORDS }));
  return listing({ list, noun: 'election', filter, empty }, queueTable('Elections', groups));
}

export function jobList(list, filter) {
  const empty = {
    icon: 'clock',
    title: 'No jobs',
    text: 'Put this in the crontab of every host. One of them runs the command each day.',
    command: 'keepfs once report --per day -- /usr/local/bin/report',
  };
  const ofLastRun = (cell) => ({ runs }) => (runs.length > 0 ? cell(runs[0]) : '–');
  const columns = [
    { title: 'Job', class: 'job-name', cell: nameCell },
    { title: 'Last run', cell: stateCell },
    { title: 'Host', class: 'lock-host wide-only', cell: ofLastRun((run) => run.host) },
    { title: 'Started', cell: ofLastRun((run) => time(run.started)) },
    { title: 'Duration', class: 'number wide-only', cell: ofLastRun(runDuration) },
    { title: 'Recent runs, newest last', class: 'number wide-only', cell: recentRuns },
  ];
  return listing({ list, noun: 'job', filter, empty },
    table({ label: 'Jobs', columns, rows: list.items, key: (job) => job.name }));
}

function nameCell({ name, lock }) {
  return h('a.lock-name', { href: href('/tree', { path: lock.path }) }, name);
}

function stateCell({ runs: [last], lock, overdue }) {
  const waiting = lock.waiter_count > 0 ? `, ${count(lock.waiter_count)} waiting` : '';
  return h('div.row',
    last ? badge(outcome(last), RUN_STATES[last.state].tone) : badge('None'),
    overdue && badge('Overdue', 'warn'),
    lock.holder_count > 0 && queueLink(lock, `Show lock${waiting}`));
}

function outcome({ state, code }) {
  return RUN_STATES[state].label + (code ? `, exit ${code}` : '');
}

// Runs are recorded in whole seconds.
function runDuration({ state, started, ended }) {
  const end = state === 'running' ? now() : Date.parse(ended);
  const seconds = Math.floor((end - Date.parse(started)) / 1000);
  if (Number.isNaN(seconds)) return '–';
  return seconds < 1 ? '< 1 s' : duration(seconds);
}

function recentRuns({ runs }) {
  return runs.toReversed().map((run) => {
    const state = RUN_STATES[run.state];
    const title = `${dateTime(run.started)} on ${run.host}: ${outcome(run)}`;
    return h('span.job-run', { class: state.tone, role: 'img', title }, icon(state.icon));
  });
}
