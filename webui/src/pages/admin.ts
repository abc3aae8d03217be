// These pages load as one chunk: they share much, and compress better together.

import '../styles/cluster.css';
import '../styles/map.css';
import '../styles/requests.css';

export { CalcPage } from './CalcPage';
export { ClusterPage } from './ClusterPage';
export { EventsPage } from './EventsPage';
export { KeysPage } from './KeysPage';
export { KVPage } from './KVPage';
export { MemoryPage } from './MemoryPage';
export { FirstModel, ModelsPage } from './ModelsPage';
export { PlannerPage } from './PlannerPage';
export { RequestsPage } from './RequestsPage';
export { UsagePage } from './UsagePage';
