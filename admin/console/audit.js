// The audit view: a mirror's events, and its partition states at a chosen moment.

import {h} from './dom.js';
import * as fmt from './format.js';
import {clearResults, link, load, redraw, setParams, state} from './state.js';
import {command, commands, empty, mirrorOptions, paged, searchBox, select, stateName, table} from './widgets.js';

// The node replays the mirror's whole history for each audit request, so this view loads its data
// once and refreshes only on demand.
const once = {once: true};

const choose = ms => setParams({at: fmt.iso(ms), statesAfter: ''});

export function audit() {
  const {search, after, statesSearch, statesAfter, mirror = state.overview.mirrors[0]?.name} = state.params;
  if (!mirror) return h('section.card', empty('No mirrors yet', 'The history begins when you create a mirror.'));
  const events = load('console/events', {mirror, search: search?.replaceAll('→', '->'), after}, once);
  const at = state.params.at ?? (events.data && fmt.iso(events.data.toMs));
  const atMs = Date.parse(at);
  const states = at ? load('console/replay', {mirror, at, search: statesSearch, after: statesAfter}, once) : events;
  const options = mirrorOptions().some(([name]) => name === mirror) ? mirrorOptions() : [[mirror, mirror], ...mirrorOptions()];
  const showLatest = () => {
    clearResults();
    setParams({at: '', after: ''});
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
        h('div.toolbar', h('h2', 'Events'), searchBox('Search events')),
        paged(events, rows => h('ol', rows.map(e => eventItem(e, atMs))), empty('No events', 'Nothing matches the search.'))),
      h('section.card.replay',
        h('div.toolbar', h('h2', `States at ${fmt.time(atMs)} UTC`), searchBox('Search topics', 'statesSearch', 'statesAfter')),
        states.data && h('div.legend.padded', Object.entries(states.data.states).map(([name, n]) => h('span', `${fmt.number(n)} `, stateName(name)))),
        paged(states, rows => table([
          ['Partition', p => [p.topic, h('span.muted', `-${p.partition}`)], 'name'],
          ['State', p => stateName(p.state)],
          ['Since (UTC)', p => fmt.time(p.sinceMs), 'nowrap'],
          ['Epoch', p => fmt.number(p.leaderEpoch), 'num'],
        ], rows, {note: p => p.error}), empty('No partitions', 'The mirror had no matching topics at that moment.'), 'statesAfter'),
        at && h('div.padded.shaded', commands([['Print these states', command('kagami audit', '--mirror', mirror, '--at', at)]])))),
  ];
}

// timeline draws the number of events per interval, above a slider that chooses the moment.
function timeline({buckets, fromMs, toMs}, atMs) {
  const most = Math.max(1, ...buckets.map(b => b.events));
  // Bar heights use a square-root scale, so that a single event stays visible beside a burst.
  const bar = (selector, i, n) => {
    const height = Math.max(0.08, Math.sqrt(n / most));
    return n > 0 && h(selector, {x: i + 0.1, width: 0.8, y: 1 - height, height});
  };
  return h('div.timeline',
    h('svg', {viewBox: `0 0 ${buckets.length} 1`, preserveAspectRatio: 'none', 'aria-hidden': 'true'},
      buckets.map((b, i) => [bar('rect', i, b.events), bar('rect.bad', i, b.failures)])),
    h('input', {
      type: 'range', min: 0, max: toMs - fromMs, value: atMs - fromMs, 'aria-label': 'Moment',
      onchange: ({target}) => choose(fromMs + Number(target.value)),
    }),
    h('div.axis.x', h('span', fmt.time(fromMs)), h('span', 'Click the timeline or an event to replay that moment'), h('span', fmt.time(toMs))));
}

const eventItem = (e, atMs) => h(`li.${e.failure ? 'bad' : ''}.${e.timeMs > atMs ? 'later' : ''}.${e.timeMs === atMs ? 'chosen' : ''}`,
  h('button', {onclick: () => choose(e.timeMs)},
    h('span.what', h('strong', e.subject), ' ', e.summary.replace('->', '→')),
    h('time', fmt.iso(e.timeMs).slice(5, 23).replace('T', ' '))),
  e.details && h('div.reason', e.details));
