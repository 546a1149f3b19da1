// The frame of a list from the API: its empty states, and a note on the items that it leaves out.

import { h } from '../../dom.js';
import { count, plural } from '../../format.js';
import { card, emptyState } from '../../widgets.js';

// Returns a card with `content`, or with the state `empty`. `noun` names one item.
export function listing({ list, noun, filter, empty }, content) {
  const { items, total, truncated, hidden } = list;
  const note = [
    truncated && `Showing ${count(items.length)}; use the filter to find the others.`,
    hidden > 0 && `${plural(hidden, `private ${noun}`)} hidden from viewers.`,
  ].filter(Boolean).join(' ');
  const frame = { key: noun, title: plural(total, noun), note, flush: true };
  if (total > 0) return card(frame, content);
  if (filter) return card(frame, h('p.lock-note.muted.break', `No ${noun} matches “${filter}”.`));
  return card(frame, emptyState(hidden > 0 ? allHidden(noun) : empty));
}

function allHidden(noun) {
  return {
    icon: 'lock',
    title: `No ${noun} is visible to every user`,
    text: 'Log in as an administrator to see the others.',
    command: 'keepfs console login --role admin',
  };
}
