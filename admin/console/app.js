// The entry point: routing and the frame around the views. Every change of the state renders the
// whole page again, and patch applies the difference.

import {audit} from './audit.js';
import {h, patch} from './dom.js';
import * as fmt from './format.js';
import {groups, nodes, partitions, quarantine, topics} from './lists.js';
import {overview, situationOf} from './overview.js';
import {clearResults, isStale, link, pollStatus, state} from './state.js';
import {empty, icon, levelOf, levels, notice} from './widgets.js';

const views = new Map(Object.entries({
  overview: ['Overview', overview, 'What would be lost if a source failed now, and how a failover went'],
  topics: ['Topics', topics, 'The topics that belong to a mirror'],
  partitions: ['Partitions', partitions, 'Each mirror partition, as its leader reports it'],
  groups: ['Groups', groups, 'Members, offsets and lag on this Kagami cluster, not on a source or a target'],
  nodes: ['Nodes', nodes, 'The members of this cluster'],
  quarantine: ['Quarantine', quarantine, 'Records that mirroring removed and that you can still restore'],
  audit: ['Audit', audit, 'What happened to a mirror and who requested it'],
}));

// headline returns the label and color for the page header. They reflect the mirror with the worst
// protection level.
function headline() {
  const mirrors = state.overview?.mirrors ?? [];
  if (isStale()) return {label: 'Status unknown', tone: 'bad'};
  const worst = Object.keys(levels).find(name => mirrors.some(m => m.level === name));
  if (!worst) return {label: state.overview ? 'No mirrors' : 'Connecting', tone: 'none'};
  if (mirrors.length === 1) return situationOf(mirrors[0]);
  const n = mirrors.filter(m => m.level === worst).length;
  return {label: `${n < mirrors.length ? `${n} of ${mirrors.length} mirrors` : fmt.count(n, 'mirror')} ${worst}`, tone: levelOf(worst).tone};
}

function alerts() {
  const o = state.overview;
  if (isStale()) {
    return notice('bad', state.error ? [h('strong', 'This node is not responding: '), `${state.error}. `] : h('strong', 'The status has expired. '),
      o && `The last status arrived at ${fmt.time(o.timeMs)}. `, 'The console keeps trying.');
  }
  return [
    o?.notReady && notice('bad', h('strong', 'This page may be out of date: '), `${o.notReady}. Open the console of another node.`),
    o?.nodes && notice('bad', h('strong', 'Not all nodes work: '), `${o.nodes.join('; ')}.`),
    o?.disks && notice('bad', h('strong', 'Low disk space: '), `${o.disks.join('; ')}.`),
    o?.unreachable.length > 0 && notice('bad', `No response from ${o.unreachable.length === 1 ? 'node' : 'nodes'} ${o.unreachable.join(', ')}. `, h('a', {href: link('nodes')}, 'Show the nodes')),
  ];
}

function content(view) {
  if (state.overview === null) return null;
  if (isStale() && view !== overview) return h('section.card', empty('No current data', 'This view returns when the node responds again.'));
  try {
    return view();
  } catch (err) {
    // Show the error in place of the view. An uncaught error would leave the page frozen on an
    // outdated status.
    console.error(err);
    return notice('bad', `This view cannot be shown: ${err.message}. Reload the page if the node was upgraded.`);
  }
}

function render() {
  const [title, view, subtitle] = views.get(state.view);
  const o = state.overview;
  const {label, tone} = headline();
  document.title = `${label} · Kagami`;
  patch(document.getElementById('app'), h('div',
    h('aside',
      h('a.brand', {href: link('overview')}, h('img', {src: 'console/icon.svg', alt: '', width: 28, height: 28}), 'Kagami'),
      h('nav', [...views].map(([name, [text]]) => h('a', {href: link(name), 'aria-current': name === state.view && 'page'}, icon(name), text)),
        h('a', {href: 'docs/'}, icon('docs'), 'Docs')),
      o && h('dl', [['Cluster', o.clusterId], ['Bootstrap server', o.bootstrap], ['Version', o.version]].map(([name, value]) => [h('dt', name), h('dd', value)]))),
    h('main',
      h('header', h('div', h('h1', title), h('p', subtitle)), h(`a.badge.headline.${tone}`, {href: link('overview'), 'aria-live': 'polite'}, label)),
      h('div.stack.alerts', {role: 'alert'}, alerts()),
      h('div.stack', {id: 'view'}, content(view)))));
}

function route() {
  const [, view, query] = location.hash.match(/^(?:#\/(\w+)\??(.*))?/);
  const next = views.has(view) ? view : 'overview';
  if (next !== state.view) {
    clearResults();
    scrollTo(0, 0);
  }
  state.view = next;
  state.params = Object.fromEntries(new URLSearchParams(query));
  pollStatus();
  render();
}

addEventListener('hashchange', route);
addEventListener('resize', render);
addEventListener('redraw', render);
document.addEventListener('visibilitychange', render);
// Render every second, so that an outdated status is marked as unknown and the current view reloads
// its data.
setInterval(render, 1000);
route();
