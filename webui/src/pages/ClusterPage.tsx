import type { JSX } from 'preact';
import { Diagnosis } from '../cluster/Diagnosis';
import { LiveMap } from '../cluster/LiveMap';
import { Memory } from '../cluster/Memory';
import { Planning } from '../cluster/Planning';
import { here, nodes, requestList, streamFailure, useLive } from '../lib/cluster';
import { diagnose } from '../lib/diagnosis';
import { href, route } from '../lib/router';
import { RequestList } from '../requests/RequestList';
import { useStories } from '../requests/useStories';
import { Alert } from '../ui/Alert';
import { Fold } from '../ui/Fold';
import { Icon } from '../ui/Icon';
import { JoinPage } from './JoinPage';
import { MachinePage } from './MachinePage';
import { Page } from './Page';

/** ClusterPage is the live map, or one of the pages that it leads to. */
export function ClusterPage(): JSX.Element {
  useLive();
  const [, part, id = ''] = route.value;
  if (part === 'join') return <JoinPage />;
  return part === 'machine' ? <MachinePage id={id} /> : <Overview />;
}

function Overview(): JSX.Element {
  const status = here.value;
  // Running requests are on the map, and have no timeline yet.
  const ended = requestList.value.filter(({ finished }) => finished);
  const latest = (ended.length > 0 ? ended : requestList.value).slice(0, 3);
  useStories(latest, 3);
  const add = (
    <a class="button" href={href('cluster', 'join')}>
      <Icon name="plus" /> Add a machine
    </a>
  );
  return (
    <Page title="Cluster" actions={add}>
      <Alert text={streamFailure.value?.message} />
      {!status && !streamFailure.value && <p class="empty">Loading…</p>}
      {status && (
        <>
          <Diagnosis findings={diagnose(status, nodes.value)} />
          <LiveMap seen={nodes.value} pipelines={status.pipelines ?? []} />
          <section aria-label="Latest requests">
            <h2>Latest requests</h2>
            <RequestList views={latest} />
          </section>
          <Fold path="memory" title="Memory" hint="what is loaded, and why">
            <Memory />
          </Fold>
          <Fold path="planner" title="Planner" hint="speeds and cluster settings">
            <Planning />
          </Fold>
        </>
      )}
    </Page>
  );
}
