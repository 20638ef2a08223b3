// The charts of a mirror, drawn from the history that the node keeps.

import {h} from './dom.js';
import * as fmt from './format.js';
import {chartRange, isStale, ranges, redraw, setParams, state} from './state.js';

const rangeMillis = () => parseInt(chartRange()) * (chartRange().endsWith('h') ? 3600000 : 60000);

// gaps returns the [from, to] times between points in which the node took no samples.
const gaps = points => points.slice(1).map((p, i) => [points[i].timeMs, p.fromMs]).filter(([from, to]) => from < to);

// history shows the charts of mirror m, below a line that selects their range and says what they lack.
export function history(m) {
  const points = m.chart ?? [];
  const lacking = [
    points.length > 0 && points[0].fromMs > state.overview.timeMs - 0.95 * rangeMillis() && `This range has no data before ${fmt.time(points[0].fromMs)}.`,
    gaps(points).length > 0 && 'Shaded: no data, because this node was not running.',
    m.failover?.timeMs > points[0]?.timeMs && 'The vertical line marks the failover.',
  ];
  return [
    h('div.ranges', h('span', lacking.filter(Boolean).join(' ')),
      h('div', {role: 'group', 'aria-label': 'Range of the charts'}, Object.entries(ranges).map(([range, label]) =>
        h('button', {onclick: () => setParams({range}), 'aria-pressed': range === chartRange() ? 'true' : 'false'}, label)))),
    h('div.charts',
      chart(m, 'Recovery point (RPO)', 'rpoMs', fmt.duration, 1000),
      chart(m, 'Lag in records', 'lag', fmt.number, 10, fmt.compact),
      chart(m, 'Mirroring throughput', 'throughput', fmt.rate, 1000)),
  ];
}

// roundUp returns a round number that is at least n.
function roundUp(n) {
  const unit = 10 ** Math.floor(Math.log10(n));
  return unit * [1, 2, 3, 4, 6, 8, 10].find(step => step * unit >= n);
}

// roundUpDuration is roundUp for milliseconds, with whole minutes, hours or days as the result.
function roundUpDuration(ms) {
  const unit = [86400000, 3600000, 60000].find(u => ms > u) ?? 1;
  return unit * roundUp(ms / unit);
}

// chart draws one field of a mirror's points. An unknown value leaves the line out.
export function chart(m, title, field, format, scaleMin, formatAxis = format) {
  const [width, height] = [300, 100];
  const points = m.chart ?? [];
  const end = state.overview.timeMs + (isStale() ? Date.now() - state.receivedAt : 0);
  const span = Math.max(10000, end - (points[0]?.timeMs ?? end));
  const top = (format === fmt.duration ? roundUpDuration : roundUp)(Math.max(scaleMin, ...points.map(p => p[field] * 1.1)));
  const x = ms => +(width * (1 - (end - ms) / span)).toFixed(1);
  const runs = [[]];
  points.forEach((p, i) => {
    if (p.fromMs > points[i - 1]?.timeMs || p[field] < 0) runs.push([]);
    if (p[field] >= 0) runs.at(-1).push([x(p.timeMs), (height * (1 - p[field] / top)).toFixed(1)]);
  });
  const drawn = runs.filter(run => run.length > 0);
  const current = isStale() ? -1 : m[field] ?? points.at(-1)?.[field] ?? -1;
  const latest = current >= 0 && points.at(-1)?.[field] >= 0 && drawn.at(-1).at(-1);
  const hovered = state.hover?.mirror === m.name && (points.find(p => p.timeMs >= state.hover.timeMs) ?? points.at(-1));
  const hover = event => {
    const box = event.currentTarget.getBoundingClientRect();
    state.hover = event.type === 'pointerleave' ? null : {mirror: m.name, timeMs: end - span * (box.right - event.clientX) / box.width};
    redraw();
  };
  const vertical = (selector, ms) => h(selector, {x1: x(ms), x2: x(ms), y1: 0, y2: height});
  const axisTime = ms => (span > 6 * 3600000 ? fmt.time(ms).slice(5, 16).replace('T', ' ') : fmt.clock(ms));
  return h(`figure.chart.${field}`,
    h('figcaption', title, hovered && h('span', `${fmt.clock(hovered.timeMs)} UTC`)),
    h('strong', format(hovered ? hovered[field] : current)),
    h('div.plot',
      h('div.axis.y', [top, top / 2].map(v => h('span', formatAxis(v).replace(/ 0 \w+$/, ''))), h('span', '0')),
      h('svg', {viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title} over time`, onpointermove: hover, onpointerleave: hover},
        gaps(points).map(([from, to]) => h('rect.gap', {x: x(from), width: Math.max(1, x(to) - x(from)), height})),
        [0, height / 2, height].map(y => h('line.grid', {x1: 0, x2: width, y1: y, y2: y})),
        h('path.area', {d: drawn.map(run => `M${run[0][0]},${height}L${run.join(' ')}V${height}Z`).join('')}),
        h('path.line', {d: drawn.map(run => `M${run[0]}L${run.join(' ')}`).join('')}),
        latest && h('path.line.dot', {d: `M${latest}L${latest}`}),
        m.failover?.timeMs > end - span && vertical('line.stop', m.failover.timeMs),
        hovered && vertical('line.cursor', hovered.timeMs)),
      h('div.axis.x', h('span', axisTime(end - span)), h('span', axisTime(end)))));
}
