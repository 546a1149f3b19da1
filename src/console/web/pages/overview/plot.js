// A line plot of recent samples. The SVG stretches, so the labels are HTML around it.

import { h } from '../../dom.js';
import { dateTime, duration } from '../../format.js';
import { card } from '../../widgets.js';

// The plot widens in these steps as samples accumulate.
const SPANS_SECONDS = [60, 120, 240, 600];

// Returns a card with one line for each of `series`, which are `{ field, label }`. The vertical
// axis reaches at least `minimum`.
export function plot({ title, note, format, minimum }, series, samples) {
  const newest = samples.at(-1);
  const age = (sample) => (Date.parse(newest.time) - Date.parse(sample.time)) / 1000;
  const span = SPANS_SECONDS.find((it) => !newest || it >= age(samples[0])) ?? SPANS_SECONDS.at(-1);
  const shown = samples.filter((sample) => age(sample) <= span);
  const peak = Math.max(0, ...series.flatMap(({ field }) => shown.map((sample) => sample[field])));
  const top = roundUp(Math.max(peak, minimum));
  const x = (sample) => 100 - (100 * age(sample)) / span;
  const value = (sample, field) => (sample?.[field] == null ? '–' : format(sample[field]));

  const lines = series.map(({ field }, index) => {
    const points = shown.map((it) => it[field] != null && `${x(it)} ${100 - 100 * it[field] / top}`);
    return h(`path.series-${index}`, { d: pathThrough(points) });
  });
  const tooltips = shown.map((sample, index) => {
    const left = index ? x(shown[index - 1]) : x(sample);
    const values = series.map(({ field, label }) => `\n${label}: ${value(sample, field)}`);
    return h('rect', { x: left, width: Math.max(x(sample) - left, 0), height: 100 },
      h('title', dateTime(sample.time) + values.join('')));
  });
  const legend = series.map(({ field, label }, index) =>
    h(`span.legend.series-${index}`, label, ' ', h('strong', value(newest, field))));
  const description = `${title} in the last ${duration(span)}: at most ${format(peak)}`;
  const canvas = { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img' };

  return card({ title, note, actions: legend },
    h('div.plot',
      axis('plot-y', [format(top), format(top / 2), '0']),
      h('svg', { ...canvas, 'aria-label': description },
        h('path.grid', { d: 'M0 0H100M0 50H100M0 100H100' }), h('g', tooltips), lines),
      axis('plot-x', [`${duration(span)} ago`, `${duration(span / 2)} ago`, 'now'])));
}

function axis(name, labels) {
  return h(`div.${name}`, { 'aria-hidden': true }, labels.map((label) => h('span', label)));
}

// Returns a path with a gap at each missing point. A lone point becomes a dot.
function pathThrough(points) {
  const step = (point, index) => (points[index - 1] ? `L${point}` : `M${point}h0.01`);
  return points.map((point, index) => (point ? step(point, index) : '')).join('');
}

// Returns a round number, at least `value`, whose half is round too.
function roundUp(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * ([1, 2, 4, 6, 8].find((step) => step * magnitude >= value) ?? 10);
}
