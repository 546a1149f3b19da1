// Line icons on a grid of 16 by 16.

import { h } from './dom.js';

const RING = 'M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13z';
const PATHS = {
  backup: 'M2 3h12v3H2zM3 6v7h10V6M6.5 9h3',
  bad: `${RING}M5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4`,
  chevron: 'M6 4l4 4-4 4',
  clock: `${RING}M8 4.5V8l2.5 1.5`,
  download: 'M8 2v8M5 7l3 3 3-3M3 13.5h10',
  edit: 'M2.5 13.5l.6-3L11 2.6 13.4 5l-7.9 7.9z',
  file: 'M3.5 2H9l3.5 3.5V14h-9zM9 2v3.5h3.5',
  folder: 'M2 3.5h4.2L7.7 5H14v7.5H2z',
  info: `${RING}M8 7.5V11M8 5v.1`,
  link: 'M3 13V9a3 3 0 0 1 3-3h7M10 3l3 3-3 3',
  lock: 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  logout: 'M6.5 2.5H3v11h3.5M7 8h7M11.5 5.5 14 8l-2.5 2.5',
  ok: `${RING}M5.2 8.2l2 2 3.6-4`,
  overview: 'M1.5 8.5h3l2-5.5 3 10 2-4.5h3',
  play: 'M5 3l8 5-8 5z',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM10.3 10.3 14 14',
  server: 'M2 3h12v10H2zM2 8h12M4.5 5.5h.1M4.5 10.5h.1',
  theme: `${RING}M8 1.5v13M8 5h5.5M8 8h6.5M8 11h5.5`,
  undo: 'M5.5 3l-3 3 3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H6',
  warn: 'M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1',
};

// Returns a decorative icon. The text beside it must carry the meaning.
export function icon(name) {
  const properties = { viewBox: '0 0 16 16', 'aria-hidden': true };
  return h('svg.icon', properties, h('path', { d: PATHS[name] }));
}
