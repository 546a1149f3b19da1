// Confirmations and short messages. They are outside the page, so a live update leaves them alone.

import { h, patch } from './dom.js';
import { sentence } from './format.js';
import { refresh } from './router.js';
import { notice } from './widgets.js';

const TOAST_MS = 8000;

// Asks for confirmation, and then awaits `action`. If that throws, the dialog stays open and shows
// the error. Resolves to whether the action has succeeded. `fields` maps names to
// `{ label, value, multiline }`, and `action` gets their values by those names.
export function confirmAction({ title, body, fields = {}, confirmLabel, danger, action }) {
  const onkeydown = ({ key, repeat, isComposing }) => {
    if (key === 'Enter' && !repeat && !isComposing) confirm.click();
  };
  const inputs = Object.entries(fields).map(([name, { value, multiline }]) => (multiline
    ? h('textarea', { name, value, rows: 6, spellcheck: false })
    : h('input', { name, value, required: true, spellcheck: false, onkeydown })));
  const problem = h('div', { role: 'alert' });
  const cancel = h('button', { autofocus: true, onclick: () => dialog.close() }, 'Cancel');
  const confirm = h('button', { class: danger ? 'danger' : 'primary', onclick: run }, confirmLabel);
  const dialog = h('dialog', { 'aria-labelledby': 'dialog-title' },
    h('h2', { id: 'dialog-title' }, title),
    h('div.stack', body, inputs.map((input) => h('label.field', fields[input.name].label, input))),
    problem,
    h('div.actions', cancel, confirm));

  async function run() {
    if (!inputs.every((input) => input.reportValidity())) return;
    confirm.disabled = cancel.disabled = true;
    try {
      await action(Object.fromEntries(inputs.map(({ name, value }) => [name, value])));
      dialog.close('done');
    } catch (error) {
      if (dialog.open) patch(problem, notice('bad', sentence(error.message)));
      else toast(sentence(error.message), 'bad');
      // After a conflict, the same request would fail again.
      confirm.disabled = error.status === 409;
      cancel.disabled = false;
      (inputs[0] ?? cancel).focus();
    }
    refresh();
  }

  // Escape cannot take back a request that has been sent.
  dialog.oncancel = () => !cancel.disabled;
  document.body.append(dialog);
  dialog.showModal();
  inputs[0]?.focus();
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
