// Replaces the steps of an SQL view, and the repartition topics before them, with one box.

/** The graph with a step for each view that is not among `opened`. Such a step has the view's steps as `parts`. */
export function withViewsClosed(graph, opened) {
  const partsOf = new Map();
  for (const step of graph.steps.filter((one) => one.view && !opened.includes(one.view))) {
    partsOf.set(step.view, [...(partsOf.get(step.view) ?? []), step]);
  }
  const views = [...partsOf]
    .filter(([, parts]) => parts.length > 1)
    .map(([name, parts]) => ({ id: `view:${name}`, name, kind: "view", parts }));
  const boxOf = new Map(views.flatMap((view) => view.parts.map((part) => [part.id, view.id])));
  for (const topic of graph.topics.filter((one) => one.role === "repartition")) {
    const readers = graph.edges.filter((edge) => edge.source === topic.id);
    const [box, ...others] = new Set(readers.map((edge) => boxOf.get(edge.target)));
    if (box && others.length === 0) boxOf.set(topic.id, box);
  }

  const edges = new Map();
  for (const edge of graph.edges) {
    const [source, target] = [edge.source, edge.target].map((id) => boxOf.get(id) ?? id);
    const isInside = source === target && boxOf.has(edge.source);
    if (!isInside) edges.set(JSON.stringify([source, target, edge.is_lookup]), { ...edge, source, target });
  }
  const isShown = (one) => !boxOf.has(one.id);
  return {
    ...graph,
    steps: [...graph.steps.filter(isShown), ...views],
    topics: graph.topics.filter(isShown),
    edges: [...edges.values()],
  };
}
