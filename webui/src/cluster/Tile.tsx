import type { JSX } from 'preact';
import { here, nodes, type SeenNode } from '../lib/cluster';
import { barsOf, byName, residentsOf } from '../lib/memory';
import { displayName } from '../lib/models';
import { layersOf } from '../lib/pipeline';
import { href } from '../lib/router';
import { Curve } from '../ui/Curve';
import type { Flow } from './flows';
import { activityOf, cardsInWords, cardsOf, roles, stateOf } from './machine';
import { colourOf, MemoryBar } from './MemoryBar';

/** Tile is a machine on the map, and leads to its page. A brief one has only its name and activity. */
export function Tile({ node, flows, brief = false }: { node: SeenNode; flows: Flow[]; brief?: boolean }): JSX.Element {
  const { member, look } = node;
  const state = stateOf(node);
  const { kind, text, curve = look?.curve } = state === 'ready' ? activityOf(node, flows, nodes.value, here.value?.pipelines ?? []) : { kind: 'idle', text: state };
  const word = ['reading', 'writing', 'measuring'].includes(kind) ? kind : text;
  const waiting = look?.status.requests.queued ?? 0;
  const plans = nodes.value.length > 1 && member.id === here.value?.cluster?.leader;
  return (
    <a class={`tile is-${kind}${brief ? ' brief' : ''}`} data-state={state} href={href('cluster', 'machine', member.id)}>
      <div class="tile-head">
        <strong class="clip" title={member.name}>{member.name}</strong>
        {plans && <span title="Elected to assign the roles">planner</span>}
        <Role role={member.role} />
      </div>
      {!brief && (look && (state === 'ready' || !member.detail) ? <Contents node={node} /> : <p class="tile-detail">{member.detail}</p>)}
      <div class="tile-foot">
        <span class="clip">{waiting > 0 ? `${word} · ${waiting} waiting` : brief ? word : text}</span>
        {(kind === 'reading' || kind === 'writing') && waiting === 0 && curve && <Curve values={curve.slice(-20).map(({ generated, computed }) => (kind === 'writing' ? generated : computed))} />}
      </div>
    </a>
  );
}

export function Role({ role }: { role: string }): JSX.Element {
  return <span class={`badge role-${role}`} title={roles[role]}>{role}</span>;
}

function Contents({ node }: { node: SeenNode }): JSX.Element {
  const cards = cardsOf(node.look?.status);
  const memory = residentsOf(node);
  const bars = memory ? barsOf(memory) : [];
  const bar = bars.find(({ parts }) => parts.length > 0) ?? bars[0];
  const models = [...new Set(memory ? byName(memory).map(({ name }) => name) : [])];
  const stageOf = (name: string): string => {
    const stage = here.value?.pipelines?.filter(({ model }) => model === name).flatMap(({ stages }) => stages).find(({ node_id }) => node_id === node.member.id);
    return stage ? `, ${layersOf(stage)}` : '';
  };
  return (
    <>
      <div class="tile-hardware">
        <Hardware cards={cards.length} />
        <b class="clip" title={cardsInWords(cards)}>{cardsInWords(cards)}</b>
        <span class="clip">{bar && `${bar.words}${bar.label === 'RAM' ? ' RAM' : ''}`}</span>
      </div>
      {bar && <MemoryBar bar={bar} />}
      <div class="tile-models" title={models.join(', ')}>
        {models.slice(0, 2).map((name) => (
          <span key={name} class="tile-model">
            <span class="clip">
              <span class={`swatch ${colourOf(name)}`} /> {displayName(name)}
            </span>
            {stageOf(name)}
          </span>
        ))}
        {models.length > 2 && `+${models.length - 2}`}
        {models.length === 0 && 'no model loaded'}
      </div>
    </>
  );
}

/** Hardware draws a stack of up to three graphics cards, or a processor. */
function Hardware({ cards }: { cards: number }): JSX.Element {
  const drawn = Math.min(cards, 3);
  return (
    <svg class="hardware" viewBox="0 0 56 38" aria-hidden="true">
      {cards === 0 && <path d="M17 8h22v22H17zM23 14h10v10H23zM22 8V4M28 8V4M34 8V4M22 30v4M28 30v4M34 30v4M17 13h-4M17 19h-4M17 25h-4M39 13h4M39 19h4M39 25h4" />}
      {Array.from({ length: drawn }, (_, i) => i - (drawn - 1) / 2).map((offset) => (
        <g key={offset} transform={`translate(${-3 * offset} ${5 * offset})`}>
          <path d="M4 6h3v26M14 29v3h17v-3" fill="none" />
          <rect x="7" y="8" width="44" height="21" rx="3" />
          {[20, 38].map((x) => (
            <g key={x}>
              <circle cx={x} cy="18.5" r="7" />
              <circle class="fan" cx={x} cy="18.5" r="3.5" pathLength={10} />
            </g>
          ))}
        </g>
      ))}
    </svg>
  );
}
