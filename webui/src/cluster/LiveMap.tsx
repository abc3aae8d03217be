import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';
import { nameOfNode, requestList, type SeenNode } from '../lib/cluster';
import { linksOf, undirected } from '../lib/diagnosis';
import { bytes, count, linkRate } from '../lib/format';
import { knownBytes } from '../lib/memory';
import type { Pipeline } from '../lib/pipeline';
import { href } from '../lib/router';
import { online } from '../lib/status';
import '../styles/map.css';
import { Icon } from '../ui/Icon';
import { flowsOf, type Flow } from './flows';
import { layOut, pathOf, placeLabels, route, type Box, type Layout, type Route } from './layout';
import { cardsOf, roles } from './machine';
import { Networks } from './Networks';
import { Role, Tile } from './Tile';
import { useWidth } from './useWidth';

/** Line is anything that is drawn between two tiles. */
interface Line extends Omit<Flow, 'kind'> {
  kind: Flow['kind'] | 'hop' | 'link' | 'slow';
  network?: string;
}

/** With more machines, the rates of sound links are only on their pages. */
const fewMachines = 4;
/** So many full tiles fit beside the chat. */
const fitBeside = 3;
/** The room for a label that also names a network, in pixels. */
const twoLines = 42;

/** LiveMap draws the machines, their links, and the requests and KV that move between them. */
export function LiveMap({ seen, pipelines, beside = false }: { seen: SeenNode[]; pipelines: Pipeline[]; beside?: boolean }): JSX.Element {
  const frame = useRef<HTMLDivElement>(null);
  const width = useWidth(frame);
  const byID = new Map(seen.map((node) => [node.member.id, node]));
  // Stages come first and in order, which makes them neighbours.
  const ids = [...new Set([...pipelines.flatMap(({ stages }) => stages.map(({ node_id }) => node_id)), ...byID.keys()])].filter((id) => byID.has(id));
  const brief = beside && ids.length > fitBeside;
  const layout = layOut(Math.max(2, ids.length), width, brief);
  const flows = flowsOf(seen, requestList.value, Date.now());
  const hops = pipelines.flatMap(({ stages }) => stages.slice(1).map((stage, i): Line => ({ kind: 'hop', from: stages[i]!.node_id, to: stage.node_id, text: 'split model', live: false })));
  const measured = linksOf(seen.filter(({ member }) => online(member)));
  const links = undirected(measured).map(({ from, to, slow, goodput, network }): Line => {
    const text = goodput > 0 && (slow || ids.length <= fewMachines) ? `${slow ? 'slow: ' : ''}${linkRate(goodput)}` : '';
    return { kind: slow ? 'slow' : 'link', from, to, text, network, live: false };
  });
  return (
    <section class="map" aria-label="Map">
      <Totals seen={seen} />
      <div ref={frame} class={ids.length > fewMachines ? 'map-canvas dense' : 'map-canvas'} style={{ height: `${layout.height}px` }}>
        <Lines layout={layout} ids={ids} lines={[...flows, ...hops, ...links].filter(({ from, to }) => from !== to && byID.has(from) && byID.has(to))} />
        {ids.map((id, i) => (
          <div key={id} class="spot" style={pixels(layout.boxes[i]!)}>
            <Tile node={byID.get(id)!} flows={flows} brief={brief} />
          </div>
        ))}
        {ids.length === 1 && (
          <a class="spot vacancy" style={pixels(layout.boxes[1]!)} href={href('cluster', 'join')}>
            <Icon name="plus" />
            <strong>Your next machine</strong>
            Share prompts and run larger models
          </a>
        )}
      </div>
      {flows.length > 0 && (
        <ul class={layout.shape === 'list' ? 'legend' : 'offscreen'} aria-label="Moving now">
          {flows.map(({ kind, from, to, text }) => (
            <li key={kind + from + to}>
              <span class={`swatch is-${kind}`} /> {nameOfNode(from)} → {nameOfNode(to)}: {text}
            </li>
          ))}
        </ul>
      )}
      <ul class="legend" aria-label="Legend">
        {Object.entries(roles)
          .filter(([role]) => seen.some(({ member }) => member.role === role))
          .map(([role, meaning]) => (
            <li key={role}>
              <Role role={role} /> {meaning}
            </li>
          ))}
        {ids.length > 1 && (
          <li>
            <span class="badge kv">KV</span> a prompt, once read
          </li>
        )}
      </ul>
      {!beside && <Networks links={measured} />}
    </section>
  );
}

function pixels(box: Partial<Box>): Record<string, string> {
  return Object.fromEntries(Object.entries(box).map(([name, value]) => [name, `${value}px`]));
}

const total = (n: number, noun: string): JSX.Element => (
  <li>
    <strong>{count(n)}</strong> {n === 1 ? noun : `${noun}s`}
  </li>
);

function Totals({ seen }: { seen: SeenNode[] }): JSX.Element {
  const cards = seen.flatMap(({ look }) => cardsOf(look?.status));
  const room = seen.reduce((sum, { member }) => sum + knownBytes(member.memory?.gpu_bytes), 0);
  const running = requestList.value.filter(({ finished, lost }) => !finished && !lost).length;
  return (
    <ul class="map-totals">
      {total(seen.filter(({ member }) => member.state !== 'left').length, 'machine')}
      {cards.length > 0 && total(cards.length, 'card')}
      {room > 0 && (
        <li>
          <strong>{bytes(room)}</strong> on cards
        </li>
      )}
      {running > 0 && <li class="badge on">{count(running)} running</li>}
    </ul>
  );
}

const pairOf = ({ from, to }: Line): string => [from, to].toSorted().join();
const isLink = ({ kind }: Line): boolean => kind === 'link' || kind === 'slow';

/** Lines draws what moves over a link in its place, side by side. Earlier lines get their labels first. */
function Lines({ layout, ids, lines }: { layout: Layout; ids: string[]; lines: Line[] }): JSX.Element {
  const moving = lines.filter((line) => !isLink(line));
  const beside = (line: Line): Line[] => moving.filter((other) => pairOf(other) === pairOf(line));
  const drawn = [...moving, ...lines.filter((line) => isLink(line) && beside(line).length === 0)].map((line): Line & { curve: Route } => {
    const lane = isLink(line) ? 0 : beside(line).indexOf(line) - (beside(line).length - 1) / 2;
    return { ...line, curve: route(layout, ids.indexOf(line.from), ids.indexOf(line.to), Math.min(38, layout.boxes[0]!.height / 3) * lane) };
  });
  const labelled = layout.shape === 'list' ? [] : drawn.filter(({ text }) => text);
  return (
    <div aria-hidden="true">
      <svg class="lines">
        {ids.length === 1 && <path class="vacant" d={pathOf(route(layout, 0, 1))} />}
        {drawn.toReversed().map((line, i) =>
          isLink(line) ? <path key={pairOf(line)} class={line.kind} d={pathOf(line.curve)} /> : <Arrow key={line.kind === 'hop' ? i : line.kind + pairOf(line)} line={line} curve={line.curve} />,
        )}
      </svg>
      {placeLabels(labelled.map(({ curve }) => curve), labelled.some(({ network }) => network) ? twoLines : undefined).map(
        (spot, i) =>
          spot && (
            <span key={i} class={`line-label is-${labelled[i]!.kind}`} style={pixels({ left: spot[0], top: spot[1] })}>
              {labelled[i]!.text}
              {labelled[i]!.network && <small class="clip">{labelled[i]!.network}</small>}
            </span>
          ),
      )}
    </div>
  );
}

function Arrow({ line: { kind, live }, curve }: { line: Line; curve: Route }): JSX.Element {
  const [, , before, end] = curve;
  const degrees = (Math.atan2(end[1] - before[1], end[0] - before[0]) * 180) / Math.PI;
  return (
    <g class={`flow is-${kind}`}>
      <path class={live ? 'pipe' : undefined} d={pathOf(curve)} />
      {live && <path class="packets" d={pathOf(curve)} />}
      <polygon points="0,0 -12,-7 -12,7" transform={`translate(${end.join()}) rotate(${degrees})`} />
    </g>
  );
}
