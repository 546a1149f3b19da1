// The verdict and the problems. The daemon has judged them, and this only prints them.

import { pollError } from '../../api.js';
import { h } from '../../dom.js';
import { plural, sentence } from '../../format.js';
import { badge, icon, prose } from '../../widgets.js';

const HEADINGS = {
  ok: { tone: 'ok', title: 'Healthy' },
  warning: { tone: 'warn', title: 'Needs attention' },
  critical: { tone: 'bad', title: 'Needs attention now' },
  unavailable: { tone: 'bad', title: 'Unavailable for writes' },
  unknown: { tone: 'warn', title: 'Health unknown' },
};
const PAGES = { backups: '/backups', jobs: '/locks?tab=jobs', locks: '/locks' };

export function verdictCard({ health, verdict, summary, alarms, cluster, feature_level: level }) {
  const state = health === 'unavailable' ? health : verdict;
  const { tone, title } = HEADINGS[pollError() ? 'unknown' : state];
  const text = pollError() ? 'The figures below are from before the connection was lost' : summary;

  const item = (alarm, index) => alarm.related_to === null
    && problem(alarm, alarms.filter((other) => other.related_to === index));

  return h('section.card',
    h('div.health', { class: tone },
      icon(tone),
      h('div.health-text', h('h2', title), h('p.muted', sentence(text))),
      cluster && h('p.health-cluster.muted.wide-only',
        'Cluster ', h('code', { title: cluster }, cluster.slice(0, 8)), h('br'),
        `Feature level ${level}`)),
    alarms.length > 0 && h('ul.alarms', { 'aria-label': 'Problems' }, alarms.map(item)));
}

function problem(alarm, related) {
  return h('li',
    alarm.severity === 'critical' ? badge('Critical', 'bad') : badge('Warning', 'warn'),
    h('div.break',
      description(alarm),
      related.length > 0 && h('details.related',
        h('summary', plural(related.length, 'related problem')), related.map(description))));
}

function description({ page, message, remedy, repeats_remedy: repeatsRemedy }) {
  return h('p', prose(sentence(message)),
    page && [' ', h('a', { href: PAGES[page] }, `Show ${page}`)],
    !repeatsRemedy && [h('br'), h('span.muted', prose(sentence(remedy)))]);
}
