// The views that list topics, partitions, groups, nodes and quarantine entries.

import {h} from './dom.js';
import {resumption, runsHere} from './failover.js';
import * as fmt from './format.js';
import {isMirroring, offsetsAge} from './overview.js';
import {link, load, setParams, state} from './state.js';
import {badge, command, commands, empty, facts, levelOf, levels, loaded, mirrorOptions, notice, paged, searchBox, select, stateName, table} from './widgets.js';

const card = (toolbar, ...content) => h('section.card', h('div.toolbar', toolbar), content);
const mirrorFilter = () => select('mirror', 'Mirror', [['', 'All mirrors'], ...mirrorOptions()]);
const status = row => badge(levelOf(row.level));
const nothing = noun => empty(`No ${noun}`, Object.keys(state.params).some(name => name !== 'sort') ? 'Nothing matches the search and the filters.' : `This cluster has no ${noun} yet.`);

function topicCommands({mirror, topic, desired}, {failed, force}) {
  const target = ['--mirror', mirror, '--topics', fmt.topicPattern(topic)];
  const tool = (action, ...options) => command(`kagami mirror ${action}`, ...target, ...options);
  if (desired === 'stopped') return commands([['Print the history of the mirror', command('kagami audit', '--mirror', mirror)]]);
  return commands([
    failed && !force && ['Retry now', tool('recover')],
    force && ['Follow the source and quarantine the difference', tool('recover', '--force')],
    desired === 'paused' ? ['Resume this topic', tool('resume')] : ['Pause this topic', tool('pause')],
    ['Fail over this topic', command('kagami failover', ...target)],
  ]);
}

export const topics = () => card(
  [searchBox('Search topics'), mirrorFilter()],
  paged(load('console/topics', state.params), rows => table([
    ['Topic', t => h('a', {href: link('partitions', {topic: t.topic})}, t.topic), 'name', 'name'],
    ['Status', status, '', 'status'],
    ['Mirror', t => t.mirror, '', 'mirror'],
    ['Partitions', t => fmt.number(t.partitions), 'num', 'partitions'],
    ['Size', t => fmt.bytes(t.size), 'num', 'size'],
    ['Lag', t => fmt.number(t.lag), 'num', 'lag'],
    ['RPO', t => fmt.duration(t.rpoMs), 'num', 'rpo'],
    ['Group offsets copied', t => offsetsAge(t.offsetsAgeMs), 'num', 'offsets'],
  ], rows, {key: t => t.topic, note: t => t.reason, details: t => topicCommands(t, {failed: t.states.FAILED > 0})}), nothing('mirror topics')));

const partitionDetails = p => [
  facts([
    ['Desired state', p.desired],
    p.sinceMs > 0 && ['In this state since', `${fmt.time(p.sinceMs)}`],
    ['Leader epoch', fmt.number(p.leaderEpoch)],
    p.lag < 0 && p.lastKnownLag >= 0 && ['Last known lag', fmt.count(p.lastKnownLag, 'record')],
    p.attempt > 0 && ['Failed attempts', p.attempt],
    p.nextRetryMs > 0 && ['Next retry', `${fmt.time(p.nextRetryMs)}`],
    p.truncatedRecords > 0 && ['Truncated', h('a', {href: link('quarantine', {search: p.topic})}, fmt.count(p.truncatedRecords, 'record'))],
    p.gapTo > p.gapFrom && ['Never copied', `offsets ${fmt.number(p.gapFrom)} to ${fmt.number(p.gapTo - 1)}`],
  ]),
  p.error && !p.reason.includes(p.error) && h('p.reason', p.error),
  p.warning && notice('warn', `Warning: ${p.warning}`),
  topicCommands(p, {failed: p.state === 'FAILED', force: p.needsForce}),
];

export const partitions = () => card(
  [
    searchBox('Search topics'), mirrorFilter(),
    select('level', 'Status', [['', 'Any status'], ...Object.entries(levels).map(([name, {label}]) => [name, label])]),
    state.params.topic && h('button.chip', {onclick: () => setParams({topic: '', after: ''}), title: 'Show all topics'}, `Topic ${state.params.topic} ×`),
  ],
  paged(load('console/partitions', state.params), rows => table([
    ['Partition', p => [p.topic, h('span.muted', `-${p.partition}`)], 'name', 'name'],
    ['Status', status, '', 'status'],
    ['State', p => stateName(p.state), '', 'state'],
    ['Mirror', p => p.mirror, '', 'mirror'],
    ['Leader', p => fmt.number(p.leader), 'num', 'leader'],
    ['Source offset', p => fmt.number(p.sourceOffset), 'num', 'source'],
    ['Local offset', p => fmt.number(p.endOffset), 'num', 'end'],
    ['Size', p => fmt.bytes(p.size), 'num', 'size'],
    ['Lag', p => fmt.number(p.lag), 'num', 'lag'],
    ['RPO', p => fmt.duration(p.rpoMs), 'num', 'rpo'],
  ], rows, {key: p => `${p.topic}-${p.partition}`, note: p => p.reason, details: partitionDetails}), nothing('mirror partitions')));

// liveOffsets says where the groups of a mirror commit, if its applications have left for another cluster.
function liveOffsets({name, diagram: {source, target, note}}) {
  const warning = h('strong', 'These are not the live offsets of topics that have moved. ');
  return [
    Object.entries({source, target}).map(([role, cluster]) => cluster?.takenOver > 0 && notice('warn', warning,
      `The ${role} has taken over ${fmt.count(cluster.takenOver, 'topic')} of mirror ${name}, and Kagami does not see what groups commit there.`,
      commands([[`Show the live lag; add --command-config FILE if the ${role} needs a login`, `kagami group lag -b ${fmt.shellWord(cluster.address)}`]], {here: false}))),
    note && notice('warn', warning, `Mirror ${name}: ${note} Run kagami group lag with its address.`),
  ];
}

export function groups() {
  const mirrors = state.overview.mirrors.filter(isMirroring);
  const failedOver = state.overview.mirrors.filter(m => m.failover && runsHere(m));
  const {mirror} = state.params;
  return [
    state.overview.mirrors.map(liveOffsets),
    mirrors.length > 0 && h('div.tiles', mirrors.map(m => h('a.card.tile', {href: link('topics', {mirror: m.name})},
      h('span', `Mirror ${m.name} copied the source's offsets`), h('strong', offsetsAge(m.offsetsAgeMs))))),
    card([searchBox('Search groups'), (failedOver.length > 0 || mirror) && select('mirror', 'Failover', [['', 'All groups'], ...failedOver.map(m => [m.name, `Failover of ${m.name}`])])],
      paged(load('console/groups', state.params), rows => table([
        ['Group', g => g.group, 'name', 'name'],
        mirror && ['Status', resumption, '', 'resumed'],
        ['State', g => stateName(g.state), '', 'state'],
        ['Type', g => g.type, '', 'type'],
        ['Members on Kagami', g => fmt.number(g.members), 'num', 'members'],
        ['Lag on Kagami', g => fmt.number(g.lag), 'num', 'lag'],
        ['Committed partitions', g => fmt.number(g.offsets), 'num', 'offsets'],
        ['Coordinator', g => g.node, 'num', 'node'],
      ].filter(Boolean), rows, {note: g => g.members > 0 && mirrors.length > 0 && 'The group has members on this cluster, so no mirror overwrites its offsets.'}), nothing('groups'))),
  ];
}

const diskUse = n => (n.diskBytes ? 1 - n.diskFreeBytes / n.diskBytes : -1);

const disk = n => (diskUse(n) < 0 ? fmt.unknown : h(`div.disk.${n.diskFreeBytes <= n.diskReserveBytes ? 'bad' : diskUse(n) > 0.85 ? 'warn' : 'info'}`,
  {title: `Mirroring stops at ${fmt.bytes(n.diskReserveBytes)} free`},
  `${Math.round(100 * diskUse(n))}% `, h('span.muted', `· ${fmt.bytes(n.diskFreeBytes)} free`), h('progress', {value: diskUse(n), 'aria-label': 'Disk use'})));

// The list of nodes has no pages, so the browser sorts it.
function sortNodes(rows) {
  const [, descending, column] = (state.params.sort ?? 'node').match(/(-?)(.*)/);
  const value = n => (column === 'disk' ? diskUse(n) : n[column] ?? '');
  return rows.toSorted((a, b) => (descending ? -1 : 1) * ((value(a) > value(b)) - (value(a) < value(b))));
}

export const nodes = () => h('section.card', loaded(load('nodes'), rows => table([
  ['Node', n => [n.node, n.controller && h('span.tag', 'controller'), n.node === state.overview.node && h('span.tag', 'this node')], '', 'node'],
  ['Status', n => badge(!n.live ? {label: 'Down', tone: 'bad'} : n.behind > 0 ? {label: 'Repairing', tone: 'warn'} : {label: 'Up', tone: 'good'}), '', 'live'],
  ['Listeners', n => (n.endpoints ?? []).map(e => h('div', h('code', `${e.Listener}://${e.Host}:${e.Port}`))), 'nowrap'],
  ['Rack', n => n.rack || fmt.unknown, '', 'rack'],
  ['Disk used', disk, 'num', 'disk'],
  ['Partitions led', n => fmt.number(n.leaders), 'num', 'leaders'],
  ['Replicas behind', n => fmt.number(n.behind), 'num', 'behind'],
  ['Journal lag', n => fmt.number(n.journalLag), 'num', 'journalLag'],
  ['Heartbeat age', n => n.heartbeatAge.replace(/^-$/, fmt.unknown), 'num'],
], sortNodes(rows), {sorted: 'node'})));

function quarantineDetails(e) {
  if (e.reason === 'damaged') return h('p', `The manifest is unreadable. The files are in quarantine/${e.id} in the data directory.`);
  const entry = (action, ...args) => command(`kagami quarantine ${action}`, '--id', e.id, ...args);
  return [
    facts([['ID', e.id], ['Requested by', e.principal || 'automatic'], ['Only copy', e.redundant ? 'no' : 'maybe']]),
    commands([['Print the records', entry('export')], ['Produce the records to another topic, which must exist', entry('restore', '--to-topic', `${e.topic}-restored`)], ['Delete the records permanently', entry('drop')]]),
  ];
}

export const quarantine = () => card(
  searchBox('Search topics'),
  paged(load('console/quarantine', state.params), rows => table([
    ['Partition', e => (e.topic ? [e.topic, h('span.muted', `-${e.partition}`)] : fmt.unknown), 'name', 'name'],
    ['Reason', e => stateName(e.reason), '', 'reason'],
    ['Removed', e => fmt.time(Date.parse(e.time)), 'nowrap', 'time'],
    ['Offsets', e => (e.topic ? `${fmt.number(e.startOffset)}–${fmt.number(e.endOffset - 1)}` : fmt.unknown), 'num'],
    ['Size', e => fmt.bytes(e.bytes), 'num', 'size'],
    ['Nodes', e => e.nodes.join(', '), 'num'],
  ], rows, {key: e => e.id, note: e => e.detail, details: quarantineDetails, sorted: '-time'}),
  state.params.search ? nothing('entries') : empty('The quarantine is empty', 'Records appear here if mirroring has to remove them, for example at a failback.')));
