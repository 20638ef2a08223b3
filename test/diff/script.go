package diff

import "slices"

// script returns all test requests in the order in which they are sent. Later requests use
// resources that earlier ones create.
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
