// Shows text, bytes and diffs.

import { h } from '../../dom.js';
import { count } from '../../format.js';

// A browser takes too long to lay out more.
const TEXT_LINES_MAX = 10_000;
const DIFF_LINES_MAX = 500;
const HEX_ROW_BYTES = 16;
// Characters that are invisible, or that reorder the text around them.
const DECEPTIVE = /[\0-\x08\x0b-\x1f\x7f-\x9f\u200b\u2028-\u202e\u2066-\u2069\ufeff]/g;
const DIFF_CLASSES = { '+': 'ok', '-': 'bad', '@': 'muted', '\\': 'muted' };

function reveal(text) {
  const hex = (it) => it.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0');
  return text.replace(DECEPTIVE, (it) => (it === '\r' ? '‹CR›' : `‹U+${hex(it)}›`));
}

function scrollable(label, ...content) {
  return h('div.tree-code', { role: 'group', 'aria-label': label, tabindex: 0 }, content);
}

function omitted(lines, limit) {
  const text = `Only the first ${count(limit)} of ${count(lines.length)} lines are shown.`;
  return lines.length > limit && h('p.tree-bar.muted', text);
}

export function textView(text) {
  const lines = text.replace(/^\ufeff|\r?\n$/g, '').split(/\r?\n/);
  const shown = lines.slice(0, TEXT_LINES_MAX);
  const numbers = shown.map((_, index) => index + 1).join('\n');
  return [
    scrollable('Content',
      h('pre.tree-gutter', { 'aria-hidden': true }, numbers), h('pre', reveal(shown.join('\n')))),
    omitted(lines, TEXT_LINES_MAX),
  ];
}

export function hexView(hex) {
  const rows = hex.match(new RegExp(`.{1,${2 * HEX_ROW_BYTES}}`, 'g')).map((it) => it.match(/../g));
  const character = (byte) => String.fromCharCode(parseInt(byte, 16)).replace(/[^ -~]/, '.');
  const offset = (_, index) => (index * HEX_ROW_BYTES).toString(16).padStart(4, '0');
  return scrollable('Content',
    h('pre.tree-gutter', rows.map(offset).join('\n')),
    h('pre', rows.map((row) => row.join(' ')).join('\n')),
    h('pre.muted', rows.map((row) => row.map(character).join('')).join('\n')));
}

// Shows the hunks of a unified diff.
export function diffView(diff) {
  const lines = diff.slice(diff.indexOf('@@')).match(/[^\r\n]+\r?/g);
  // Carriage returns are worth showing only if some lines lack them.
  const isUniform = lines.every((text) => /^[@\\]|\r$/.test(text));
  const line = (text) =>
    h('div', { class: DIFF_CLASSES[text[0]] }, reveal(isUniform ? text.replace('\r', '') : text));
  return h('div.tree-diff',
    scrollable('Differences', h('div.mono', lines.slice(0, DIFF_LINES_MAX).map(line))),
    omitted(lines, DIFF_LINES_MAX));
}
