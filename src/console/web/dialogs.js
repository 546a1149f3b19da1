// Confirmations and short messages. They are outside the page, so a live update leaves them alone.

import { h, patch } from './dom.js';
import { sentence } from './format.js';
import { refresh } from './router.js';
import { notice } from './widgets.js';

const TOAST_MS = 8000;

// The dialogs that have not ended.
const dialogs = new Set();
let isLoggedIn = false;

addEventListener('beforeunload', (event) => {
  if ([...dialogs].some((it) => it.isModified())) event.preventDefault();
});

// No dialog or message is shown without a login. A dialog with typed text returns after the next.
export function setLoggedIn(value) {
  if (value === isLoggedIn) return;
  isLoggedIn = value;
  document.getElementById('toasts').replaceChildren();
  for (const dialog of dialogs) {
    if (isLoggedIn) dialog.show();
    else if (dialog.isModified()) dialog.hide();
    else dialog.end(false);
  }
}

// Asks for confirmation, and then awaits `action`. If that throws, the dialog stays open and shows
// the error. Resolves to whether the action has succeeded. `fields` maps names to
// `{ label, value, multiline }`, and `action` gets their values by those names.
export function confirmAction(question) {
  if (!isLoggedIn) return Promise.resolve(false);
  return new Promise((resolve) => new Dialog(question, resolve).show());
}

class Dialog {
  constructor({ title, body, fields = {}, confirmLabel, danger, action }, resolve) {
    this.resolve = resolve;
    this.inputs = Object.entries(fields).map((field) => input(field, () => this.confirm.click()));
    this.initial = this.inputs.map(({ value }) => value);

    const hasContent = () => this.inputs.some(({ name, value }) => fields[name].multiline && value);
    const onCancel = () => this.leave({ asksFirst: hasContent() });
    const style = danger ? 'danger' : 'primary';
    this.cancel = h('button', { autofocus: true, onclick: onCancel }, 'Cancel');
    this.confirm = h('button', { class: style, onclick: () => this.run(action) }, confirmLabel);
    this.problem = h('div', { role: 'alert' });
    this.element = h('dialog', { 'aria-label': title, onclose: () => this.onEscape() },
      h('h2', title),
      h('div.stack', body, this.inputs.map((it) => h('label.field', fields[it.name].label, it))),
      this.problem,
      h('div.actions', this.cancel, this.confirm));
    dialogs.add(this);
  }

  isModified() {
    return this.inputs.some(({ value }, index) => value !== this.initial[index]);
  }

  show() {
    patch(this.problem);
    document.body.append(this.element);
    this.element.showModal();
    this.inputs[0]?.focus();
  }

  hide() {
    this.element.close();
    this.element.remove();
  }

  async run(action) {
    const { inputs, confirm, cancel } = this;
    if (!inputs.every((it) => it.reportValidity())) return;

    confirm.disabled = cancel.disabled = true;
    try {
      await action(Object.fromEntries(inputs.map(({ name, value }) => [name, value])));
      this.end(true);
    } catch (error) {
      patch(this.problem, notice('bad', sentence(error.message)));
      // After a conflict, the same request would fail again.
      confirm.disabled = error.status === 409 && inputs.length === 0;
      cancel.disabled = false;
      (inputs[0] ?? cancel).focus();
    }
    refresh();
  }

  // A page cannot prevent a second Escape, so each one closes the element, and this opens it again.
  onEscape() {
    if (!this.element.isConnected || this.element.open) return;
    this.element.showModal();
    // Escape cannot take back a request that has been sent.
    if (!this.cancel.disabled) this.leave({ asksFirst: this.isModified() });
  }

  async leave({ asksFirst }) {
    if (!asksFirst || (await confirmDiscard('Discard what you have typed?'))) this.end(false);
    else this.inputs.at(-1).focus();
  }

  end(isDone) {
    dialogs.delete(this);
    this.hide();
    this.resolve(isDone);
  }
}

function input([name, { value, multiline }], onEnter) {
  const onkeydown = ({ key, repeat, isComposing }) => {
    if (key === 'Enter' && !repeat && !isComposing) onEnter();
  };
  return multiline
    ? h('textarea', { name, value, rows: 6, spellcheck: false })
    : h('input', { name, value, required: true, spellcheck: false, onkeydown });
}

// Resolves to whether the user gives up some text.
export function confirmDiscard(title) {
  return confirmAction({ title, confirmLabel: 'Discard', danger: true, action() {} });
}

export function toast(message, tone = 'ok') {
  if (!isLoggedIn) return;
  const element = notice(tone, message);
  document.getElementById('toasts').append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
