// These pages load as one chunk: they share much, and compress better together.

import '../styles/cluster.css';
import '../styles/requests.css';

export { ClusterPage } from './ClusterPage';
export { EventsPage } from './EventsPage';
export { KeysPage } from './KeysPage';
export { KVPage } from './KVPage';
export { FirstModel, ModelsPage } from './ModelsPage';
export { RequestsPage } from './RequestsPage';
export { UsagePage } from './UsagePage';
