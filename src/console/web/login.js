// The login form.

import { h } from './dom.js';
import { sentence } from './format.js';
import { notice } from './widgets.js';

// Returns the token in pasted text, which may be a whole link, quoted, or wrapped by a terminal.
export function tokenIn(text) {
  return text.split('#token=').pop().replace(/[\s"'<>]/g, '');
}

// Returns the form. `error` is the reason why the last token was rejected.
export function loginPage({ error, onLogin }) {
  const onsubmit = (event) => {
    event.preventDefault();
    onLogin(tokenIn(event.target.elements.token.value));
  };
  const field = { id: 'token', type: 'password', autocomplete: 'off', required: true };
  return h('main.login',
    h('form.card.stack', { onsubmit },
      h('img', { src: '/assets/logo.svg', alt: '', width: 40, height: 40 }),
      h('h1', 'Log in to keepfs'),
      h('p.muted', "Run this as root on the daemon's host, and open the link that it prints."),
      h('pre.command', 'keepfs console login'),
      h('p.muted', 'Add ', h('code', '--role admin'), ' to make changes.'),
      error && h('div', { role: 'alert' }, notice('bad', sentence(error.message.split(':')[0]))),
      h('label', { for: 'token' }, 'Token or link'),
      h('input', { ...field, autofocus: true }),
      h('button.primary', 'Log in')));
}
