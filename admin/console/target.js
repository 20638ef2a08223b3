// The part of a mirror's card that shows its standing target, an Apache Kafka cluster that a failover makes writable.

import {h} from './dom.js';
import * as fmt from './format.js';
import {badge, facts} from './widgets.js';

const has = (m, kind) => m.findings.some(f => f.kind === kind);

// movesToTarget is true if the applications of the stopped topics run on the target, and not here.
export const movesToTarget = m => has(m, 'target-moved') || has(m, 'target-pending');

function condition(m) {
  const t = m.target;
  if (has(m, 'target-promoted')) return {label: 'Promoted', tone: 'bad'};
  if (has(m, 'target-pending')) return {label: 'Taking over', tone: 'warn'};
  if (t.topics === 0 && has(m, 'target-moved')) return {label: 'Writable', tone: 'info'};
  if (!t.fed) return {label: 'Being removed', tone: 'warn'};
  if (m.findings.some(f => f.risk && f.kind.startsWith('target-'))) return {label: 'Not ready', tone: 'bad'};
  return t.caughtUp < t.topics ? {label: 'Catching up', tone: 'info'} : {label: 'Following', tone: 'good'};
}

export function targetSection(m) {
  const t = m.target;
  return h('div.handback.target',
    h('div.padded',
      h('h3', 'Target ', h('code', t.address), ' ', badge(condition(m))),
      t.topics > 0 && facts([
        ['Topics caught up', `${fmt.number(t.caughtUp)} of ${fmt.number(t.topics)}`],
        ['Behind the source', t.caughtUp === t.topics ? fmt.duration(t.behindMs) : fmt.unknown],
      ])));
}
