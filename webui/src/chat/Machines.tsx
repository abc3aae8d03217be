import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';
import { flowsOf } from '../cluster/flows';
import { LiveMap } from '../cluster/LiveMap';
import { Tile } from '../cluster/Tile';
import { useWidth } from '../cluster/useWidth';
import { here, nodes, requestList, streamFailure, useLive } from '../lib/cluster';

/** Machines is the live map beside the chat. A narrow window has room for only a row of tiles above it. */
export function Machines(): JSX.Element {
  useLive();
  const width = useWidth(useRef(document.documentElement));
  if (streamFailure.value) return <p class="hint">The machines cannot be shown. {streamFailure.value.message}</p>;
  if (!here.value) return <p class="hint">Loading…</p>;
  return width >= besideWidth ? <LiveMap seen={nodes.value} pipelines={here.value.pipelines ?? []} beside /> : <Strip />;
}

const besideWidth = 1100; // as in chat.css
const tilesInView = 3;

function Strip(): JSX.Element {
  const flows = flowsOf(nodes.value, requestList.value, Date.now());
  const present = nodes.value.filter(({ member }) => member.state !== 'left');
  return (
    <div class={present.length > tilesInView ? 'strip crowded' : 'strip'}>
      {present.map((node) => (
        <Tile key={node.member.id} node={node} flows={flows} brief />
      ))}
    </div>
  );
}
