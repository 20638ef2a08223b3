package diff

import "slices"

// script returns all steps in execution order. Later steps use resources that earlier ones create.
func script() []step {
	return slices.Concat(
		versionSteps(),
		topicSteps(),
		metadataSteps(),
		produceSteps(),
		fetchSteps(),
		offsetSteps(),
		epochSteps(),
		producerIDSteps(),
		describeConfigsSteps(),
		alterConfigsSteps(),
		partitionSteps(),
		clusterSteps(),
		quotaSteps(),
		logDirSteps(),
		assignmentSteps(),
		featureSteps(),
		describeTopicSteps(),
		deleteRecordsSteps(),
		deleteTopicsSteps(),
		groupSteps(),
		txnSteps(),
		malformedSteps(),
		securitySteps(),
	)
}
