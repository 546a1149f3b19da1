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
    const y = (sample) => 100 - (100 * sample[field]) / top;
    const points = shown.map((sample) => sample[field] != null && `${x(sample)} ${y(sample)}`);
    return h(`g.series-${index}`, paths(points));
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

// Returns a line with a gap at each missing point, and a dot for each point between two gaps.
function paths(points) {
  const step = (point, index) => (point ? `${points[index - 1] ? 'L' : 'M'}${point}` : '');
  const lone = points.filter((point, index) => point && !points[index - 1] && !points[index + 1]);
  return [
    h('path', { d: points.map(step).join('') }),
    h('path.dots', { d: lone.map((point) => `M${point}h0.01`).join('') }),
  ];
}

// Returns a round number, at least `value`, whose half is round too.
function roundUp(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * ([1, 2, 4, 6, 8].find((step) => step * magnitude >= value) ?? 10);
}
