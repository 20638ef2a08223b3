// The overview page: one card per mirror, with its protection status, charts and commands.

import {history} from './charts.js';
import {diagram} from './diagram.js';
import {h} from './dom.js';
import {failoverSection} from './failover.js';
import * as fmt from './format.js';
import {isStale, link, state} from './state.js';
import {command, commands, disclosure, facts, icon, levelOf, levels, notice} from './widgets.js';

const unfoldedMax = 5;

export function overview() {
  const {mirrors} = state.overview;
  if (mirrors.length === 0) return firstSteps();
  const severity = m => Object.keys(levels).indexOf(m.level);
  return mirrors.toSorted((a, b) => severity(a) - severity(b)).map(mirrorCard);
}

const firstSteps = () => h('section.card.welcome',
  h('img', {src: 'console/icon.svg', alt: '', width: 48, height: 48}),
  h('h2', 'No mirrors yet'),
  h('p', 'This cluster does not protect any data yet. A mirror copies the topics of another Kafka cluster with identical offsets.'),
  commands([
    ['Restart this node with the address of your source', 'kagami server --mirror-from HOST:9092'],
    ['Or create a mirror while the node runs', command('kagami mirror create', '--mirror', 'dr', '--source', 'HOST:9092') + '\n' +
      command('kagami mirror start', '--mirror', 'dr', '--topics', '.*')],
  ]));

function mirrorCard(m) {
  const {label, tone} = situationOf(m);
  const stale = isStale();
  const key = `commands of ${m.name}`;
  return h(`section.card.mirror.${tone}`,
    h('header',
      h('div.emblem', icon(tone)),
      h('div.verdict', h('h2', h('span.name', m.name), h(`span.badge.${tone}`, label)),
        h('p', stale ? 'The status is unknown until this node responds again.' : m.situation.sentence))),
    !stale && diagram(m.diagram),
    !stale && nextStep(m.situation),
    !stale && details(m),
    !stale && m.level === 'catching up' && progress(m),
    !stale && m.failover && failoverSection(m),
    m.partitions > 0 && history(m),
    !stale && h('div.summary', facts([
      ['Topics', h('a', {href: link('topics', {mirror: m.name})}, fmt.number(m.topics))],
      ['Partitions', h('a', {href: link('partitions', {mirror: m.name})}, fmt.number(m.partitions))],
      ['Size of one replica', fmt.bytes(m.size)],
      isMirroring(m) && ['Group offsets copied', offsetsAge(m.offsetsAgeMs)],
    ]), breakdown(m)),
    h('footer', disclosure(key, 'Commands'), h('a', {href: link('audit', {mirror: m.name})}, 'History')),
    state.expanded.has(key) && h('div.padded.shaded', commands(mirrorCommands(m))));
}

export const isMirroring = m => m.levels['failed over'] < m.partitions;

export const offsetsAge = ms => (ms >= 0 ? `${fmt.duration(ms)} ago` : fmt.unknown);

// A source that is back needs attention, but the applications are running, so its card is not red.
export function situationOf({level, situation: {name}}) {
  if (isStale()) return levelOf(level);
  const calm = name === 'source is back' ? 'warn' : ['returning', 'ready to switch over'].includes(name) && 'info';
  return {label: name[0].toUpperCase() + name.slice(1), tone: calm || levelOf(level).tone};
}

const nextStep = ({next, otherwise}) => next && h('div.padded.next', commands([next, otherwise].map(step => step && [step.purpose, step.command])));

// details lists the risks and notes that the sentence does not state. They are folded if there is a step to take, or
// if they are many.
function details(m) {
  const stated = text => m.situation.sentence.toLowerCase() === `${text}.`.toLowerCase();
  const all = m.findings.some(f => f.text === m.reason) || !m.reason ? m.findings : [{risk: m.level === 'at risk', text: m.reason}, ...m.findings];
  // The failover has its own section, so a stop is worth a notice only if it is a risk. The diagram shows the target.
  const shownElsewhere = f => (f.kind === 'stopped' && !f.risk) || (f.kind === 'target' && m.target?.fed);
  const shown = all.filter(f => !stated(f.text) && !shownElsewhere(f));
  if (shown.length === 0) return null;
  const risks = shown.filter(f => f.risk).length;
  const key = `details of ${m.name}`;
  const folded = m.situation.next || m.failover || shown.length > unfoldedMax;
  const counts = [risks > 0 && fmt.count(risks, 'risk'), risks < shown.length && fmt.count(shown.length - risks, 'note')].filter(Boolean).join(', ');
  return h('div.padded',
    folded && disclosure(key, `Details (${counts})`),
    (!folded || state.expanded.has(key)) && shown.map(f => notice(f.risk ? 'bad' : f.kind === 'no-consistent-point' ? 'warn' : 'note', f.text)));
}

function progress(m) {
  if (m.lag <= 0) return null;
  const done = m.records / (m.records + m.lag);
  // Estimate the time left to catch up from how fast the lag has fallen in the last 30 s.
  const now = state.overview.timeMs;
  const then = m.chart?.slice(0, -1).find(p => p.lag >= 0 && p.timeMs > now - 30000);
  const left = then && (then.lag > m.lag ? `about ${fmt.duration(Math.max(1000, m.lag * (now - then.timeMs) / (then.lag - m.lag)))} left` : 'the lag is not falling');
  return h('div.progress',
    h('div', h('strong', `${Math.floor(done * 100)}% copied`), h('span', [`${fmt.number(m.records)} of ${fmt.count(m.records + m.lag, 'offset')}`, left].filter(Boolean).join(' · '))),
    h('progress', {value: done, 'aria-label': 'Catch-up progress'}));
}

// breakdown shows how many of the mirror's partitions have each protection level.
function breakdown(m) {
  // The partitions' leaders notice a lost source later than the coordinator does.
  if (m.diagram.source.state.tone === 'bad' && m.levels.protected > 0) return null;
  const present = Object.entries(levels).filter(([name]) => m.levels[name] > 0);
  let x = 0;
  return h('div.breakdown',
    h('div.legend', present.map(([name, {tone}]) => h(`a.${tone}`, {href: link('partitions', {mirror: m.name, level: name})}, `${fmt.number(m.levels[name])} ${name}`))),
    present.length > 0 && h('svg', {viewBox: `0 0 ${m.partitions} 1`, preserveAspectRatio: 'none', 'aria-hidden': 'true'},
      present.map(([name, {tone}]) => h(`rect.${tone}`, {x: (x += m.levels[name]) - m.levels[name], width: m.levels[name], height: 1}))));
}

function mirrorCommands(m) {
  const kagami = name => command(`kagami ${name}`, '--mirror', m.name);
  const tool = action => command(`kagami mirror ${action}`, '--mirror', m.name, '--topics', '.*');
  const move = name => command(`kagami ${name}`, '--mirror', m.name, '--to', m.target?.fed ? m.target.address : 'kagami');
  const mirroring = isMirroring(m);
  return [
    ['Show this status', kagami('status')],
    ['Run the checks', kagami('check')],
    m.partitions === 0 && ['Mirror all topics', tool('start')],
    m.states.FAILED > 0 && ['Retry the failed partitions', tool('recover')],
    m.states.PAUSED > 0 && ['Resume mirroring', tool('resume')],
    m.states.MIRRORING > 0 && ['Pause mirroring', tool('pause')],
    mirroring && ['Switch over from a healthy source, without loss', move('switchover')],
    mirroring && ['Fail over after losing the source', move('failover')],
    mirroring && m.target?.fed && ['Fail over to this cluster, if the target is lost too', kagami('failover --to kagami')],
    m.retire && ['Stop reporting topics that are not copied', command('kagami retire', '--mirror', m.name, '--topics', m.retire)],
    ...[m.target?.address, m.returnsTo].map(to => to && [`Show each partition on ${to}`, command('kagami target status', '--mirror', m.name, '--target', to)]),
    ['Print the history', kagami('audit')],
  ];
}
