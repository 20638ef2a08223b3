// The part of a mirror's card that shows its failover: what happened, how the applications are doing, and the way back.

import {chart} from './charts.js';
import {h} from './dom.js';
import * as fmt from './format.js';
import {link, load, state} from './state.js';
import {badge, command, commands, disclosure, facts, loaded, notice, table} from './widgets.js';

const groupsShown = 5;

const has = (m, kind) => m.findings.some(f => f.kind === kind);

// runsHere is true if the applications of the stopped topics run on this cluster.
export const runsHere = m => Boolean(m.diagram.kagami.writes) && !has(m, 'target-moved') && !has(m, 'target-pending');

export function failoverSection(m) {
  const f = m.failover;
  const here = runsHere(m);
  return h('div.failover',
    h('div.padded',
      h('h3', f.topics < m.topics ? `Failover of ${fmt.number(f.topics)} of ${fmt.count(m.topics, 'topic')}` : 'Failover'),
      facts([
        [here ? 'Completed' : 'Mirroring stopped', f.timeMs > 0 ? [`${fmt.time(f.timeMs)} `, h('span.muted', `${fmt.duration(Math.max(0, state.overview.timeMs - f.timeMs))} ago`)] : 'Not confirmed by all partitions'],
        ['Requested by', requesters(m)],
        here && ['Written here since then', f.written >= 0 ? fmt.count(f.written, 'record') : 'Unknown'],
      ]),
      h('dl.facts.lost', h('div', h('dt', 'Lost'), f.lost.map(line => h('dd', fmt.sentence(line))),
        f.rolledBack && h('dd', h('a', {href: link('quarantine')}, 'Show the quarantine'))))),
    here && h('div.charts.traffic', chart(m, 'Records written here', 'writes', fmt.perSecond, 10), groups(m)),
    here && !m.returnsTo && m.sourceKind !== 'one-way' && wayBack(m));
}

// The node replays its metadata log to find the requests, so they are loaded once for each failover, unless that fails.
function requesters({name, failover}) {
  const key = `requests of ${name}`;
  const {data, error} = load('console/stop-requests', {mirror: name, topics: failover.topics, at: failover.timeMs}, {once: !state.results.get(key)?.error, key});
  if (!data) return error ? `Unknown: ${error}` : 'Loading…';
  return data.map(r => h('div', r.principal || 'Unknown: the audit trail no longer has the request', r.host && h('span.muted', ` from ${r.host}`)));
}

export const resumption = g => badge(g.resumed ? {label: 'Resumed', tone: 'good'} : g.members > 0 ? {label: 'Joined', tone: 'info'} : {label: 'Not resumed', tone: 'warn'});

const groups = ({name}) => h('div.resumed', loaded(load('console/groups', {mirror: name, sort: 'resumed'}, {key: `groups of ${name}`}), ({rows, total, resumed, warnings}) => [
  h('div.padded',
    h('div', h('span.caption', 'Groups that have resumed', total > 0 && h('a', {href: link('groups', {mirror: name, sort: 'resumed'})}, 'Show all')),
      h('strong', total > 0 ? `${fmt.number(resumed)} of ${fmt.number(total)}` : fmt.unknown)),
    warnings?.map(text => notice('warn', text)),
    total === 0 && !warnings && h('p.muted', 'No group has offsets in these topics.')),
  total > 0 && table([
    ['Group', g => g.group, 'name'],
    ['Status', resumption],
    ['Members', g => fmt.number(g.members), 'num'],
    ['Lag', g => fmt.number(g.lag), 'num'],
  ], rows.slice(0, groupsShown)),
]));

// The kind of the source is unknown if it has been down since the mirror's coordinator started.
function wayBack(m) {
  const all = m.failover.topics === m.topics;
  const topics = ['--topics', m.failover.pattern || (all ? '.*' : 'TOPICS')];
  const here = (name, ...args) => command(`kagami ${name}`, '--mirror', m.name, ...(all ? [] : topics), ...args);
  const {bootstrap, secured} = state.overview;
  const onSource = (program, ...args) => `${program} ${['-b', m.source, '--mirror', 'back', ...args].map(fmt.shellWord).join(' ')}`;
  const ways = {
    'The source is Apache Kafka: return': [
      'If the source uses TLS or SASL, add --target-config FILE to the first two commands.',
      ['1. Review the plan, which changes nothing', here('reverse', '--dry-run')],
      ['2. Copy the new records to the source, while the applications keep running here', here('reverse')],
      ['3. Stop the applications, switch over, and start them on the source', here('switchover', '--to', m.source)],
      ['4. Protect the source again', here('reverse')]],
    'The source is Kagami: fail back': [
      `If the source uses TLS or SASL, add --command-config FILE.${secured ? ' Add the settings for connecting to this cluster to back.properties.' : ''}`,
      ['1. On the source, create a mirror of this cluster',
        `echo ${fmt.shellWord(`bootstrap.servers=${bootstrap}`)} > back.properties\n${onSource('kagami mirror create', '--mirror-config', 'back.properties')}`],
      ['2. Preview which records the source moves to its quarantine', onSource('kagami mirror start', '--dry-run', ...topics)],
      ['3. Copy the new records to the source, while the applications keep running here', onSource('kagami mirror start', '--wait', ...topics)],
      ['4. Stop the applications, switch over, and start them on the source', onSource('kagami switchover', '--reverse')]],
  };
  if (m.sourceKind) delete ways[Object.keys(ways)[m.sourceKind === 'kafka' ? 1 : 0]];
  return h('div.padded.shaded.back', h('h3', 'The way back'), h('p.muted', 'When the source returns, keep clients away from it until you have taken these steps.'),
    Object.entries(ways).map(([title, [hint, ...steps]]) => {
      const key = `${title} ${m.name}`;
      return [disclosure(key, title), state.expanded.has(key) && [commands(steps), h('p.muted', hint)]];
    }));
}
