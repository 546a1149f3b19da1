// The button and the confirmation that break a lock.

import { hostStatus, isAdmin, post } from '../../api.js';
import { confirmAction, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { count } from '../../format.js';
import { facts, notice } from '../../widgets.js';

const HOLDERS_SHOWN = 10;

// Returns the button, or false if there is nothing that this login can break.
export function breakButton(lock) {
  const name = lock.path ?? `inode ${lock.inode}`;
  return isAdmin() && lock.token !== null && lock.kind !== 'barrier' && h('button.small', {
    'aria-label': `Break the lock on ${name}`,
    disabled: !hostStatus().quorum,
    onclick: () => confirmBreak(lock, name),
  }, 'Break…');
}

// The request carries the token that the dialog shows, so it cannot affect a later holder.
async function confirmBreak(lock, name) {
  const holders = lock.holders.slice(0, HOLDERS_SHOWN);
  const others = lock.holder_count - holders.length;
  const isBroken = await confirmAction({
    title: 'Break this lock?',
    body: [
      facts({
        Lock: h('code.break', name),
        'Held by': [holders.map(describe), others > 0 && `and ${count(others)} more`],
        'Fencing token': lock.token,
        'Next in line': lock.waiters.length > 0 ? describe(lock.waiters[0]) : 'Nobody',
      }),
      warning(lock),
    ],
    confirmLabel: 'Break lock',
    danger: true,
    action: () => post('locks/break', { inode: lock.inode, token: lock.token }),
  });
  if (isBroken) toast(`Broke the lock on ${name}.`);
}

function describe({ host, process }) {
  return h('div.break', h('strong', host),
    process ? [`, pid ${process.pid}`, h('div.mono.muted', process.command)] : ', ZooKeeper');
}

function warning({ holders }) {
  return notice('warn',
    h('strong', 'The next holder can start before this one has stopped.'),
    ' If you can, end the holder’s process instead.',
    holders.some((holder) => !holder.process) &&
      ' A ZooKeeper client goes on as if it held the lock, unless it watches its znode.');
}
