// The audit view: a mirror's incidents and their events, and its partition states at a chosen moment.

import {h, reveal} from './dom.js';
import * as fmt from './format.js';
import {clearResults, link, load, redraw, setParams, state} from './state.js';
import {command, commands, empty, mirrorOptions, paged, searchBox, select, stateName, table} from './widgets.js';

// The node replays the mirror's whole history for each audit request, so this view loads its data
// once and refreshes only on demand.
const once = {once: true};

const choose = ms => setParams({at: fmt.iso(ms), statesAfter: ''});

export function audit() {
  const {search, incident, show, after, incidentsAfter, statesSearch, statesAfter, mirror = state.overview.mirrors[0]?.name} = state.params;
  if (!mirror) return h('section.card', empty('No mirrors yet', 'The history begins when you create a mirror.'));
  const events = load('console/events', {mirror, search: search?.replaceAll('→', '->'), incident, after, incidentsAfter}, once);
  const raw = Boolean(search || incident || show === 'events');
  const tab = (label, pressed, params) => h('button', {'aria-pressed': String(pressed), onclick: () => setParams({search: '', incident: '', after: '', ...params})}, label);
  const at = state.params.at ?? (events.data && fmt.iso(events.data.toMs));
  const atMs = Date.parse(at);
  const states = at ? load('console/replay', {mirror, at, search: statesSearch, after: statesAfter}, once) : events;
  const options = mirrorOptions().some(([name]) => name === mirror) ? mirrorOptions() : [[mirror, mirror], ...mirrorOptions()];
  const showLatest = () => {
    clearResults();
    setParams({at: '', after: '', incidentsAfter: ''});
    redraw();
  };
  return [
    h('section.card',
      h('div.toolbar',
        select('mirror', 'Mirror', options, name => location.assign(link('audit', {mirror: name}))),
        h('input.moment', {name: 'at', 'aria-label': 'Moment in RFC 3339 format', value: at ?? '', onchange: e => setParams({at: e.target.value.trim(), statesAfter: ''})}),
        h('button', {onclick: showLatest}, 'Now')),
      events.data && timeline(events.data, atMs)),
    h('div.columns',
      h('section.card.events',
        h('div.toolbar',
          h('div.tabs', tab('Incidents', !raw, {show: ''}), tab(incident ? 'Events of one incident ×' : 'All events', raw, {show: 'events'})),
          searchBox('Search events')),
        raw ? paged(events, rows => h('ol', rows.map(e => eventItem(e, atMs))), empty('No events', 'Nothing matches the search.'))
          : paged({...events, data: events.data?.incidents}, rows => h('ol', rows.map(i => incidentItem(i, atMs))), empty('No incidents', 'The history is empty.'), 'incidentsAfter')),
      h('section.card.replay',
        h('div.toolbar', h('h2', `States at ${fmt.time(atMs)}`), searchBox('Search topics', 'statesSearch', 'statesAfter')),
        states.data && h('div.legend.padded', Object.entries(states.data.states).map(([name, n]) => h('span', `${fmt.number(n)} `, stateName(name)))),
        paged(states, rows => table([
          ['Partition', p => [p.topic, h('span.muted', `-${p.partition}`)], 'name'],
          ['State', p => stateName(p.state)],
          ['Since', p => fmt.time(p.sinceMs), 'nowrap'],
          ['Epoch', p => fmt.number(p.leaderEpoch), 'num'],
        ], rows, {note: p => p.error}), empty('No partitions', 'The mirror had no matching topics at that moment.'), 'statesAfter'),
        at && h('div.padded.shaded', commands([['Print these states', command('kagami audit', '--mirror', mirror, '--at', at)]])))),
  ];
}

const tones = {failure: 'bad', notable: 'info', routine: 'none'};
const [laneHeight, lanesMax, labelWidthMax, gap, slopeHeight] = [20, 6, 280, 6, 16];
const ruler = document.createElement('canvas').getContext('2d');

// fit shortens a label to a width in pixels, and returns its text and its width. The font is that of `.labels text`.
function fit(title, widthMax) {
  ruler.font = `600 12.5px ${getComputedStyle(document.body).fontFamily}`;
  const characters = [...reveal(title)].slice(0, labelWidthMax);
  let text = characters.join('');
  while (ruler.measureText(text).width > widthMax && characters.pop()) text = `${characters.join('')}…`;
  return [text, ruler.measureText(text).width];
}

// labels marks incidents above the timeline, newest first. A label is like a flag whose pole stands to the left of all
// newer ones, and it flies above those that it reaches, so no pole crosses a label. A slope joins the pole to the
// incident's time. An incident for which no lane is left has only a tick.
function labels(marks, fromMs, toMs) {
  const width = document.querySelector('.timeline')?.clientWidth ?? 300;
  const flags = [];
  const ticks = marks.map(mark => {
    const [text, length] = fit(mark.title, Math.min(labelWidthMax, width - 2 * gap));
    const x = Math.min(width - 1, width * (mark.timeMs - fromMs) / Math.max(1, toMs - fromMs) + 1);
    const pole = Math.max(0, Math.min(x, width - length - 2 * gap, ...flags.map(newer => newer.pole - gap)));
    const reached = flags.filter(newer => newer.pole < pole + length + 2 * gap);
    const lane = Math.max(0, ...reached.map(newer => newer.lane + 1));
    if (lane < lanesMax) flags.push({...mark, text, pole, lane});
    return {...mark, x, pole: lane < lanesMax ? pole : x};
  });
  const ground = Math.max(1, ...flags.map(m => m.lane + 1)) * laneHeight;
  const top = ({lane}) => ground - (lane + 1) * laneHeight;
  return h('svg.labels', {height: ground + slopeHeight},
    ticks.map(m => h(`path.${tones[m.severity]}`, {d: `M${m.pole} ${ground} L${m.x} ${ground + slopeHeight} v40`})),
    flags.map(m => [
      h(`line.${tones[m.severity]}`, {x1: m.pole, x2: m.pole, y1: top(m) + 2, y2: ground}),
      h(`text.${tones[m.severity]}`, {x: m.pole + gap, y: top(m) + 14, onclick: () => choose(m.timeMs)},
        h('title', `${m.title} at ${fmt.time(m.timeMs)}`), m.text),
    ]));
}

// timeline draws the incidents and the number of events per interval, with a slider that chooses the moment.
function timeline({buckets, marks, fromMs, toMs}, atMs) {
  const most = Math.max(1, ...buckets.map(b => b.events));
  // Bar heights use a square-root scale, so that a single event stays visible beside a burst.
  const bar = (selector, i, n) => {
    const height = Math.max(0.08, Math.sqrt(n / most));
    return n > 0 && h(selector, {x: i + 0.1, width: 0.8, y: 1 - height, height});
  };
  return h('div.timeline',
    labels(marks, fromMs, toMs),
    h('svg.bars', {viewBox: `0 0 ${buckets.length} 1`, preserveAspectRatio: 'none', 'aria-hidden': 'true'},
      buckets.map((b, i) => [bar('rect', i, b.events), bar('rect.bad', i, b.failures)])),
    h('input', {
      type: 'range', min: 0, max: toMs - fromMs, value: atMs - fromMs, 'aria-label': 'Moment',
      onchange: ({target}) => choose(fromMs + Number(target.value)),
    }),
    h('div.axis.x', h('span', fmt.time(fromMs)), h('span', 'Click the timeline or an incident to replay that moment'), h('span', fmt.time(toMs))));
}

const item = (tone, timeMs, atMs, what, ...content) => h(`li.${tone}.${timeMs > atMs ? 'later' : ''}.${timeMs === atMs ? 'chosen' : ''}`,
  h('button', {onclick: () => choose(timeMs)}, h('span.what', what), h('time', fmt.iso(timeMs).slice(5, 23).replace('T', ' '))), content);

const eventItem = (e, atMs) => item(e.failure ? 'bad' : '', e.timeMs, atMs, [h('strong', e.subject), ' ', e.summary.replace('->', '→')],
  e.details && h('div.reason', e.details));

const incidentItem = (i, atMs) => item(`incident.${tones[i.severity]}`, Date.parse(i.time), atMs, h('strong', i.title),
  i.details.map(d => h('div.reason', d.subjects && h('span.subjects', `${d.subjects}: `), d.text)),
  h('div.reason', i.summary && `${i.summary} · `, h('a', {href: link('audit', {...state.params, incident: i.id, after: ''})}, fmt.count(i.events, 'event'))));
