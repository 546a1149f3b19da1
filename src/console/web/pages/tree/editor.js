// Edits a text file. A draft lives outside the page's data, so only the user can end it.

import { post } from '../../api.js';
import { confirmAction, confirmDiscard, toast } from '../../dialogs.js';
import { h } from '../../dom.js';
import { sentence } from '../../format.js';
import { refresh } from '../../router.js';
import { icon, notice } from '../../widgets.js';
import { changeButton } from './buttons.js';
import { diffView, textView } from './code.js';
import { fromEditable, toEditable } from './endings.js';
import { treeUrl } from './paths.js';

// By path: `{ path, base, typed, error }`. `base` is the content that the draft would replace.
const drafts = new Map();

const isModified = (draft) => draft.typed !== toEditable(draft.base.text);

addEventListener('beforeunload', (event) => {
  if ([...drafts.values()].some(isModified)) event.preventDefault();
});

export function editButton(path, base) {
  const onclick = () => {
    drafts.set(path, { path, base, typed: toEditable(base.text) });
    refresh();
    const area = document.getElementById('tree-editor');
    area.setSelectionRange(0, 0);
    area.focus();
  };
  return h('button.small', { id: 'tree-edit', onclick }, icon('edit'), 'Edit');
}

// Returns a reminder of each draft but the one on display.
export function draftLinks(shownPath) {
  const hidden = [...drafts.values()].filter((it) => it.path !== shownPath && isModified(it));
  return hidden.map(({ path }) =>
    notice('info', 'You have an unsaved draft of ', h('a', { href: treeUrl(path) }, path), '.'));
}

// Returns the editor, or null if the path has no draft. `content` is the current file, if any.
export function editor(path, content) {
  const draft = drafts.get(path);
  if (!draft) return null;
  const isStale = content?.revision !== draft.base.revision;
  const isGone = content?.text == null || content.truncated;
  return h('div.card-body.stack',
    h('textarea', {
      id: 'tree-editor',
      'aria-label': 'Text of the file',
      spellcheck: false,
      autocapitalize: 'off',
      wrap: 'off',
      value: draft.typed,
      oninput: ({ target }) => { draft.typed = target.value; },
    }),
    h('div.tree-problem', { role: 'alert' },
      isStale ? conflict(isGone) : draft.error && notice('bad', sentence(draft.error))),
    h('div.actions',
      h('button', { onclick: () => discard(draft) }, 'Discard'),
      !isStale && changeButton('primary', 'Review and save', () => save(draft, content.stat)),
      isStale && !isGone &&
        h('button', { onclick: () => rebase(draft, content) }, 'Mark as merged')),
    isStale && content?.text && [h('h3', 'Current version'), textView(content.text)]);
}

function rebase(draft, current) {
  Object.assign(draft, { base: current, error: null });
  refresh();
  document.getElementById('tree-editor').focus();
}

function conflict(isGone) {
  if (isGone) {
    return notice('warn', h('strong', 'This file was removed or replaced. '),
      'Your draft is kept. Copy it, or bring the file back from its history.');
  }
  return notice('warn', h('strong', 'This file has changed since you began. '),
    'Your draft is kept. Merge what you need from the current version below.');
}

async function save(draft, stat) {
  const { path, base, typed } = draft;
  if (!isModified(draft)) return toast('The file already has this text.', 'info');
  const edit = { path, revision: base.revision, text: fromEditable(typed, base.text) };
  draft.error = null;
  const preview = await post('tree/edit/preview', edit).catch((error) => {
    draft.error = error.message;
  });
  refresh();
  const isSaved = preview && (await confirmAction({
    title: `Save ${path}?`,
    body: [
      stat.details.locked && notice('warn', 'A program holds a lock on this file.'),
      diffView(preview.diff),
      h('p.muted', 'The change takes effect on all hosts, and is logged.'),
    ],
    confirmLabel: 'Save',
    action: () => post('tree/edit', edit),
  }));
  if (!isSaved) return;
  toast(`Saved ${path}.`);
  // What the user typed while the preview was loading has not been saved.
  if (draft.typed === typed) close(draft);
}

async function discard(draft) {
  if (!isModified(draft) || (await confirmDiscard('Discard your draft?'))) close(draft);
}

function close(draft) {
  drafts.delete(draft.path);
  refresh();
  document.getElementById('tree-edit')?.focus();
}
