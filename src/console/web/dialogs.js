// Confirmations and short messages. They are outside the page, so a live update leaves them alone.

import { h, patch } from './dom.js';
import { sentence } from './format.js';
import { refresh } from './router.js';
import { notice } from './widgets.js';

const TOAST_MS = 8000;

// Asks for confirmation, and then awaits `action`. If that throws, the dialog stays open and shows
// the error. Resolves to whether the action has succeeded.
export function confirmAction({ title, body, confirmLabel, danger, action }) {
  const problem = h('div', { role: 'alert' });
  const cancel = h('button', { autofocus: true, onclick: () => dialog.close() }, 'Cancel');
  const confirm = h('button', { class: danger ? 'danger' : 'primary', onclick: run }, confirmLabel);
  const dialog = h('dialog', { 'aria-labelledby': 'dialog-title' },
    h('h2', { id: 'dialog-title' }, title),
    h('div.stack', body),
    problem,
    h('div.actions', cancel, confirm));

  async function run() {
    confirm.disabled = cancel.disabled = true;
    try {
      await action();
      dialog.close('done');
    } catch (error) {
      if (dialog.open) patch(problem, notice('bad', sentence(error.message)));
      else toast(sentence(error.message), 'bad');
      // After a conflict, the same request would fail again.
      confirm.disabled = error.status === 409;
      cancel.disabled = false;
      cancel.focus();
    }
    refresh();
  }

  // Escape cannot take back a request that has been sent.
  dialog.oncancel = () => !cancel.disabled;
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === 'done');
    };
  });
}

export function toast(message, tone = 'ok') {
  const element = notice(tone, message);
  document.getElementById('toasts').append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
