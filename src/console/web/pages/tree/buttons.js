// Buttons that send a request, and report its failure.

import { download, hostStatus, isAdmin } from '../../api.js';
import { toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { sentence } from '../../format.js';
import { icon } from '../../widgets.js';

let isBusy = false;

// Returns a handler that runs `action`. A double click must not open two dialogs.
function guarded(action) {
  return async () => {
    if (isBusy) return;
    isBusy = true;
    await action().catch((error) => toast(sentence(error.message), 'bad'));
    isBusy = false;
  };
}

export function downloadButton(params) {
  const onclick = guarded(() => download('tree/download', params));
  return h('button.small', { onclick }, icon('download'), 'Download');
}

// Returns a button for administrators, which needs a quorum.
export function changeButton(style, label, action) {
  if (!isAdmin()) return null;
  const disabled = !hostStatus().quorum;
  const title = disabled ? 'The cluster has no quorum' : null;
  return h('button', { class: style, disabled, title, onclick: guarded(action) }, label);
}
